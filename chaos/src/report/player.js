// Plays `recording` (see chaos/sim/src/report/playback.rs). The picture is a function of one
// number, `position`. Recorded text only ever becomes text nodes, never markup.

const { from_us, to_us, nodes, cuts, entries, flights, calls } = recording;
const isStory = recording.steps.length > 0;
const LINES = 6, RADIUS = 36;
const HUES = [20, 212, 145, 290, 36, 345, 182, 250, 85];
// Positions per millisecond of play: a message of a story is in flight for 0.4 s.
const PACE = 36;
// The time for which a caption stays when a story plays by itself, for each of its characters.
const READING_MS = 40;

const byId = id => document.getElementById(id);
const hue = term => `--hue:${HUES[term % HUES.length]}`;
const lastIndex = state => state.log.at(-1)?.[0] ?? state.base;
const termAt = (state, index) =>
  index > state.base ? state.log.find(([last]) => index <= last)?.[1] : undefined;
const entryAt = (state, node, index, id = `i${index}/t${termAt(state, index)}`) =>
  entries[`${id} at ${node}`] ?? entries[id];
// The simulator writes a long value as NAME:LENGTH;
const sized = text => text.replace(/:(\d{4,});/g, (_, len) => ` (${Math.round(len / 1024)} KiB)`);
const clip = (text, len) => text.length > len ? text.slice(0, len - 1) + '…' : text;

function fill(element, attributes, children) {
  Object.entries(attributes).forEach(([name, value]) => element.setAttribute(name, value));
  element.replaceChildren(...children.flat(2).filter(child => child));
  return element;
}
const html = (tag, attributes, ...all) => fill(document.createElement(tag), attributes, all);
const svg = (tag, attributes, ...all) =>
  fill(document.createElementNS(byId('net').namespaceURI, tag), attributes, all);
const text = (x, y, style, words) => svg('text', { x, y, class: style }, `${words}`);
const group = (x, y, attributes, ...all) =>
  svg('g', { transform: `translate(${x} ${y})`, ...attributes }, ...all);

// The place of the last item of a sorted list whose key is at most `value`, or else 0.
function search(list, value, key = item => item) {
  let [low, high] = [0, list.length];
  while (high - low > 1) {
    const middle = (low + high) >> 1;
    if (key(list[middle]) <= value) low = middle; else high = middle;
  }
  return low;
}
const valueAt = (series, us) => series[search(series, us, item => item[0])][1];

// A simulation has no captions, so its steps are the changes of roles and links, and repairs.
function milestones() {
  const said = new Map();
  const say = (at_us, words, focus = said.get(at_us)?.focus) =>
    said.set(at_us, { at_us, focus, text: `${said.get(at_us)?.text ?? ''} ${words}`.trim() });
  say(from_us, 'The recording begins.');
  nodes.forEach((states, node) => states.slice(1).forEach(([us, now], place) => {
    const before = states[place][1], name = `n${node + 1}`;
    const end = Math.min(lastIndex(before), lastIndex(now));
    if (Math.max(before.base, now.base) < end && termAt(before, end) !== termAt(now, end)) {
      say(us - 1, `${name} has entries that conflict with the leader's.`, end);
      say(us, `${name} replaces them with the leader's.`, end);
    }
    if (lastIndex(before) < now.base) say(us, `${name} installs a snapshot.`);
    if (now.role === before.role) return;
    if (now.role === 'down') say(us, `${name} goes down.`);
    else if (before.role === 'down') say(us, `${name} starts.`);
    else if (before.role === 'leader') say(us, `${name} steps down.`);
    else if (now.role === 'candidate') say(us, `${name} asks for votes in term ${now.term}.`);
    else if (now.role === 'leader') say(us, `${name} is elected leader of term ${now.term}.`);
  }));
  cuts.slice(1).forEach(([us, links]) =>
    say(us, links.length ? 'The links in red are cut.' : 'All links work again.'));
  say(to_us, `The run ends. ${clip(document.querySelector('header pre')?.textContent ?? '', 300)}`);
  return [...said.values()].sort((a, b) => a.at_us - b.at_us);
}
const steps = isStory ? recording.steps : milestones();

// Time. A simulation's messages take microseconds, so short gaps between events are stretched.

const sorted = times =>
  [...new Set(times)].filter(us => from_us <= us && us <= to_us).sort((a, b) => a - b);
const moments = sorted([from_us, to_us, ...steps.map(step => step.at_us)]
  .concat(flights.flatMap(flight => flight.us), nodes.flat().map(([us]) => us)));
const positions = [0];
moments.slice(1).forEach((us, place) =>
  positions.push(positions[place] + Math.max(us - moments[place], isStory ? 0 : 4000)));

function convert(value, from, to) {
  const at = search(from, value), share = (value - from[at]) / (from[at + 1] - from[at]);
  return to[at] + (share * (to[at + 1] - to[at]) || 0);
}
const positionOf = us => convert(us, moments, positions);
const stops = steps.map(step => positionOf(step.at_us));
flights.forEach(flight => flight.span = flight.us.map(positionOf));
const labelled = flights.filter(flight => flight.label);
// A story also lists the heartbeats from which a follower learns of a commit.
function bringsCommit({ ends: [, to], us: [, arrives], text: words }) {
  const commitAt = us => valueAt(nodes[to.slice(1) - 1], us).commit;
  return words.startsWith('heartbeat:') && commitAt(arrives - 1) < commitAt(arrives);
}
const listed = flights.filter(flight => flight.label || isStory && bringsCommit(flight));
// Single steps stop in the middle of each message, and at its arrival.
const events = stops.concat(labelled.flatMap(({ span: [a, b] }) => [(a + b) / 2, b]))
  .sort((a, b) => a - b);

// The picture.

function placeOf(name) {
  if (name[0] === 'c') return [44, 22];
  const angle = 2 * Math.PI * (name.slice(1) - 1) / nodes.length;
  const [height, middle] = { 3: [190, 252], 4: [148, 208] }[nodes.length] ?? [158, 218];
  return [220 + 176 * Math.sin(angle), middle - height * Math.cos(angle)];
}

// A point between the rims of two nodes, on the right side of their link.
function along(ends, share, side) {
  const [[x, y], [toX, toY]] = ends.map(placeOf), len = Math.hypot(toX - x, toY - y);
  const [dx, dy, way] = [(toX - x) / len, (toY - y) / len, RADIUS + share * (len - 2 * RADIUS)];
  return [x + dx * way - dy * side, y + dy * way + dx * side, Math.atan2(dy, dx) * 180 / Math.PI];
}

// The half of a link at `to`, which is red if nothing arrives there.
function drawLink(from, to, cut) {
  const ends = [`n${from + 1}`, `n${to + 1}`], isCut = cut.some(([a, b]) => a === from && b === to);
  const [[x1, y1], [x2, y2]] = [0.5, 1].map(share => along(ends, share, 0));
  return svg('line', { x1, y1, x2, y2, class: isCut ? 'cut' : '' },
    isCut && svg('title', {}, `Nothing gets from ${ends.join(' to ')}`));
}

function drawNode({ role, term, vote, timer, paused }, node, us) {
  const left = timer && Math.max(0.02, (timer[1] - us) / (timer[1] - timer[0]));
  const note = paused ? 'STALLED' : vote === null ? '' : `voted for n${vote + 1}`;
  return group(...placeOf(`n${node + 1}`), { class: role, style: hue(term) },
    svg('circle', { r: RADIUS, class: 'body' }),
    timer && !paused && svg('circle', {
      r: RADIUS + 5, class: 'timer', pathLength: 1, 'stroke-dasharray': `${left} 1`,
      transform: 'rotate(-90)',
    }),
    text(0, -11, 'name', `n${node + 1}`), text(0, 5, 'role', role),
    text(0, 20, '', `term ${term}`), text(0, node ? RADIUS + 20 : -RADIUS - 12, 'dim', note));
}

// Of the messages on one link only the first keeps its label. Labels are drawn above dots.
function uncrowded(flying) {
  const first = ends => flying.find(it => it.label && `${it.ends}` === `${ends}`);
  return flying.map(it => it === first(it.ends) ? it : { ...it, label: '' })
    .sort((a, b) => !b.label - !a.label);
}

function drawFlight({ ends, span: [sent, arrives], label, text: words, lost }) {
  const share = (position - sent) / (arrives - sent) * (lost ? 0.8 : 1);
  const [x, y, angle] = along(ends, share, label ? 9 : 4);
  const shown = (lost ? '✕ ' : '') + label, width = 14 + 7.5 * shown.length;
  const [cos, sin] = [Math.cos, Math.sin].map(of => Math.abs(of(angle * Math.PI / 180)));
  const rim = Math.min(width / 2 / cos, 9 / sin);
  return group(x, y, { class: `flight ${lost ? 'lost' : label.split(' ')[0]}` },
    svg('title', {}, `${ends.join(' → ')}: ${words}`),
    label ? [
      svg('path', { d: `M${rim + 1} -5l9 5l-9 5z`, transform: `rotate(${angle})` }),
      svg('rect', { x: -width / 2, y: -9, width, height: 18, rx: 9 }), text(0, 4, '', shown),
    ] : svg('circle', { r: 3 }));
}

// On a phone, a node's name is above its log instead of beside it, and fewer entries are shown.
function logLayout() {
  const width = byId('logs').clientWidth;
  if (width < 520) return { columns: 5, left: 8, above: 20, pitch: 78 };
  return { columns: width < 680 ? 6 : 8, left: 126, above: 0, pitch: 57 };
}

// `markers` are the names and values of what the leader knows of this node.
function drawLog(state, node, markers, { indexes, x, above, pitch }) {
  const [first, last] = [indexes[0], indexes.at(-1)];
  const drawEntry = index => {
    const term = termAt(state, index), [label, words] = entryAt(state, node, index) ?? ['', ''];
    const style = { class: index <= state.commit ? 'entry committed' : 'entry', style: hue(term) };
    return term !== undefined && group(x(index), 0, style,
      svg('title', {}, `Entry ${index} of term ${term}: ${words}`),
      svg('rect', { width: 66, height: 36, rx: 4 }),
      text(33, 15, 'label', clip(label, 8)), text(33, 30, '', `term ${term}`));
  };
  const drawMarker = ([name, index]) => indexes.includes(index) &&
    group(x(index) + 33, 37, { class: `marker ${name}` },
      svg('title', {}, `The leader's ${name} for n${node + 1} is ${index}`),
      svg('path', { d: 'M0 0l5 5h-10z' }), text(0, 14, '', name));
  const width = x(Math.min(state.base, last)) + 66 - x(first);
  const voters = votersChange && state.role !== 'learner' && state.voters.length;
  const role = voters ? `sees ${voters} voters` : state.role;
  const facts = [state.value && `x = ${clip(state.value, 6)}`, `commit ${state.commit}`]
    .filter(fact => fact);
  // There is no room for both names in full.
  const outOfView = markers.filter(([, index]) => !indexes.includes(index))
    .map(([name, index], _, all) => `${all[1] ? name.replace('Index', '') : name} ${index}`);
  const nameY = above ? -6 : 15;
  return group(0, 22 + above + pitch * node, { class: state.role },
    text(0, nameY, 'name left', `n${node + 1}`), text(28, nameY, 'left', role),
    above ? text(124, nameY, 'dim left', facts.concat(outOfView).join(', '))
      : [facts, outOfView].map((line, at) => text(0, 31 + 15 * at, 'dim left', line.join(', '))),
    first <= state.base && [
      svg('rect', { x: x(first), width, height: 36, rx: 4, class: 'snapshot' }),
      text(x(first) + width / 2, 22, '', width > 66 ? 'only in its snapshot' : 'snapshot'),
    ],
    indexes.map(drawEntry), markers.map(drawMarker),
    lastIndex(state) < first && text(x(first) + 4, 22, 'dim left',
      lastIndex(state) ? `its log ends at ${lastIndex(state)}` : 'its log is empty'),
    lastIndex(state) > last && text(x(last + 1) + 2, 22, '', '…'),
    first <= state.commit + 1 && state.commit <= last &&
      svg('rect', { x: x(state.commit + 1) - 6, y: -3, width: 4, height: 42, class: 'commit' }));
}

// A story begins at the end of the logs. Later the view follows the newest leader.
const firstIndex = isStory ? Math.max(...nodes.map(states => lastIndex(states[0][1]))) : 1;
const votersChange = isStory && new Set(nodes[0].map(([, it]) => it.voters.length)).size > 1;

function drawLogs(states, focus) {
  const leader = states.filter(it => it.role === 'leader').sort((a, b) => b.term - a.term)[0];
  const { columns, left, above, pitch } = logLayout();
  // The last column is for nextIndex. The view goes back if a caption is about an earlier entry.
  const end = 1 + (focus && !isStory ? focus
    : Math.max(...(leader && !isStory ? [leader] : states).map(lastIndex)));
  const first = Math.max(firstIndex, Math.min(end - columns + 1, focus ? focus - 1 : Infinity));
  const indexes = Array.from({ length: columns }, (_, column) => first + column)
    .filter(index => index === first || index <= end);
  const x = index => left + 74 * (index - first);
  const height = 38 + above + pitch * states.length;
  const markers = node => {
    const [, matchIndex, nextIndex] = leader?.progress?.find(([of]) => of === node) ?? [];
    return nextIndex ? Object.entries({ matchIndex, nextIndex }) : [];
  };
  const copies = index => states.filter((it, node) => leader.voters.includes(node) &&
    (index <= it.base || termAt(it, index) === termAt(leader, index) &&
      entryAt(it, node, index) === entryAt(leader, states.indexOf(leader), index))).length;
  fill(byId('logs'), { viewBox: `0 0 ${x(first + columns) + 10} ${height}` }, [
    indexes.includes(focus) &&
      svg('rect', { x: x(focus) - 4, width: 74, height, rx: 6, class: 'focus' }),
    !above && text(0, 14, 'dim left', 'index'),
    indexes.map(index => text(x(index) + 33, 14, '', index)),
    states.map((state, node) => drawLog(state, node, markers(node), { indexes, x, above, pitch })),
    leader && [
      text(0, height - 6 - 0.8 * above, 'dim left',
        `voters that match n${states.indexOf(leader) + 1}`),
      indexes.filter(index => termAt(leader, index) !== undefined).map(index =>
        text(x(index) + 33, height - 6, '', `${copies(index)} of ${leader.voters.length}`)),
    ],
  ]);
}

function drawLists(us, isWrong) {
  const hasEnded = call => call.outcome && call.returned_us <= us;
  const newsAt = call => !isStory && hasEnded(call) ? call.returned_us : call.called_us;
  const made = calls.filter(call => call.called_us <= us).sort((a, b) => newsAt(a) - newsAt(b));
  fill(byId('calls'), {}, made.slice(-LINES).map(call => {
    let [kind, told] = hasEnded(call) ? call.outcome : ['waiting', 'waiting…'];
    if (isWrong && call === calls.at(-1)) [kind, told] = ['wrong', `${told} (wrong)`];
    return html('div', {},
      `c${call.client}: ${sized(call.text)} → `, html('b', { class: kind }, sized(told)));
  }));
  fill(byId('messages'), {}, listed.filter(it => it.us[0] <= us).slice(-LINES).map(it =>
    html('div', { class: it.us[1] <= us ? 'past' : '' },
      html('b', {}, it.ends.join(it.lost ? ' ✕ ' : ' → ')),
      sized(it.text).split(/(?<=,) /).map(field => [' ', html('span', {}, field)]))));
}

function draw() {
  const us = convert(position, positions, moments), cut = valueAt(cuts, us);
  const states = nodes.map(series => valueAt(series, us));
  // A caption tells what happens up to its stop, and a milestone what has happened at it.
  const number = isStory ? stops.findIndex(stop => position <= stop) : search(stops, position);
  const step = steps[number], isWrong = step.is_wrong && position === stops[number];
  byId('source').textContent =
    `Step ${number + 1} of ${steps.length}` + (isStory ? ` · Raft ${step.source}` : '') +
    (isStory && position < stops[number] ? ' · still under way…' : '');
  if (byId('caption').textContent !== step.text) byId('caption').textContent = step.text;
  byId('caption').className = isWrong ? 'wrong' : '';
  byId('clock').textContent = `${((isStory ? us - from_us : us) / 1000).toFixed(1)} ms`;
  byId('slider').value = position;
  byId('player').classList.toggle('ended', position === stops.at(-1));
  for (const [id, end] of Object.entries({ back: 0, earlier: 0, next: -1, later: -1 })) {
    const isAtEnd = position === stops.at(end);
    if (isAtEnd) byId(id).blur(); // a disabled button with the focus can swallow keys
    byId(id).disabled = isAtEnd;
  }
  byId('play').textContent = target === null ? 'Play' : 'Pause';
  fill(byId('net'), {}, [
    states.map((_, from) => states.map((_, to) => from !== to && drawLink(from, to, cut))),
    calls.length > 0 && group(...placeOf('c'), {},
      svg('rect', { x: -34, y: -14, width: 68, height: 28, rx: 6, class: 'clients' }),
      text(0, 4, '', 'clients')),
    uncrowded(flights.filter(isInFlight).slice(-200)).map(drawFlight),
    states.map((state, node) => drawNode(state, node, us)),
  ]);
  drawLogs(states, (isStory || position === stops[number]) && step.focus);
  drawLists(us, isWrong);
}

// The controls.

let position = 0;
let target = null; // where playing stops; null while paused
let frame; // the pending animation frame
const isInFlight = ({ span }) => span[0] <= position && position < span[1];
const after = list => list.find(it => it > position) ?? stops.at(-1);
const before = list => list.findLast(it => it < position) ?? stops[0];

function jump(to) {
  cancelAnimationFrame(frame);
  [position, target] = [Math.min(Math.max(to, stops[0]), stops.at(-1)), null];
  draw();
}

function playTo(to) {
  let last = performance.now(), restMs = 0;
  const advance = now => {
    const ms = Math.min(Math.max(now - last, 0), 100) * byId('speed').value, stop = after(stops);
    [last, restMs] = [now, restMs - ms];
    if (restMs <= 0) {
      // Waiting for a timeout is dull, and a caption needs time to be read.
      const hurry = labelled.some(it => isInFlight(it) && !it.lost) ? 1 : 10;
      position = Math.min(position + ms * PACE * hurry, stop);
      if (isStory && position === stop) restMs = READING_MS * byId('caption').textContent.length;
    }
    if (position >= target) return jump(target);
    draw();
    frame = requestAnimationFrame(advance);
  };
  target = to;
  advance(last);
}

const actions = {
  // A second press skips the rest of the animation.
  next: () => (isStory && target === null ? playTo : jump)(after(stops)),
  back: () => jump(before(stops)),
  later: () => jump(after(events)),
  earlier: () => jump(before(events)),
  play() {
    if (target !== null) return jump(position);
    if (position === stops.at(-1)) jump(0);
    playTo(stops.at(-1));
  },
};
const keys = {
  ArrowRight: actions.next, ArrowLeft: actions.back, '.': actions.later, ',': actions.earlier,
  ' ': actions.play, Home: () => jump(0), End: () => jump(Infinity),
  ...isStory && { PageDown: actions.next, PageUp: actions.back }, // what a presenter's remote sends
};
Object.entries(actions).forEach(([id, action]) => byId(id).onclick = action);
document.onkeydown = event => {
  const isForOthers = event.altKey || event.ctrlKey || event.metaKey ||
    event.key === ' ' && event.target.matches('select, summary');
  if (isForOthers || !keys[event.key]) return;
  event.preventDefault();
  keys[event.key]();
};
fill(byId('slider'), { min: stops[0], max: stops.at(-1) }, []).oninput =
  event => jump(Number(event.target.value));
fill(byId('marks'), {}, stops.map(value => isStory && html('option', { value })));
fill(byId('steps'), {}, steps.map((step, number) => Object.assign(html('li', {}, step.text), {
  onclick() {
    jump(stops[number]);
    byId('player').scrollIntoView();
  },
})));
byId('player').classList.toggle('story', isStory);
byId('left-out').hidden = !recording.left_out;
byId('left-out').textContent = `This run is too long for one page, so the player leaves out its ` +
  `first ${(from_us / 1e6).toFixed(2)} s, with ${recording.left_out} events. ` +
  `With --trace, chaos sim prints all of them.`;
window.onresize = draw;
window.onhashchange = () => jump(stops[location.hash.slice(1) - 1] ?? position);
window.onhashchange();
