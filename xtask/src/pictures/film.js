// Runs on the page of a story, after chaos/src/report/player.js. It moves the player through the
// story frame by frame, and replaces the page with an SVG image that shows those frames in a loop.
// The image needs no script, so GitHub plays it.
//
// Most shapes are the same in many frames. Each is stored once, with the times at which it is seen.

const FRAME_MS = 50;
// Half the player's pace, since the viewer cannot stop or go back.
const POSITIONS_PER_FRAME = PACE * FRAME_MS / 2;
const [WIDTH, HEIGHT] = [840, 360];
// The parts of the image. The player's style sheet finds the last two by their ids.
const PARTS = {
  words: '',
  net: 'translate(14 56) scale(.71)',
  logs: 'translate(368 76) scale(1.24)',
};

// By part and markup: a copy of the shape, and the times at which it appears and disappears.
const shapes = new Map();
let nowMs = 0;

// Notes that what the player shows now is seen for `ms` milliseconds.
function shoot(ms) {
  const seen = {
    words: [text(20, 34, 'caption', byId('caption').textContent)],
    net: byId('net').children,
    logs: byId('logs').children,
  };
  for (const [part, all] of Object.entries(seen)) {
    for (const original of all) {
      const shape = original.cloneNode(true);
      shape.querySelectorAll('title').forEach(tooltip => tooltip.remove());
      const key = part + shape.outerHTML;
      if (!shapes.has(key)) shapes.set(key, { part, shape, times: [] });
      const { times } = shapes.get(key);
      if (times.at(-1) === nowMs) times.pop(); else times.push(nowMs);
      times.push(nowMs + ms);
    }
  }
  nowMs += ms;
}

function animated({ shape, times }) {
  const changes = [0, ...times];
  shape.setAttribute('display', times[0] === 0 ? 'inline' : 'none');
  shape.append(svg('animate', {
    attributeName: 'display', dur: `${nowMs}ms`, repeatCount: 'indefinite',
    values: changes.map((_, at) => at % 2 ? 'inline' : 'none').join(';'),
    keyTimes: changes.map(ms => +(ms / nowMs).toFixed(4)).join(';'),
    calcMode: 'discrete',
  }));
  return shape;
}

// Shapes that appear later must still lie below those that the player draws on top of them.
const layer = ({ shape }) => shape.matches('line, .focus') ? 0 : shape.matches('.flight') ? 1 : 2;

jump(stops[0]);
for (const stop of stops) {
  while (position + POSITIONS_PER_FRAME < stop) {
    jump(position + POSITIONS_PER_FRAME);
    shoot(FRAME_MS);
  }
  jump(stop);
  shoot(READING_MS * byId('caption').textContent.length);
}

const style = [...document.querySelectorAll('style')].map(sheet => sheet.textContent).join('') +
  '#stage text.caption { font-size: 17px; text-anchor: start; }';
const parts = Object.entries(PARTS).map(([id, transform]) => svg('g', { id, transform },
  [...shapes.values()].filter(it => it.part === id).sort((a, b) => layer(a) - layer(b))
    .map(animated)));
const image = svg('svg', {
  xmlns: byId('net').namespaceURI, viewBox: `0 0 ${WIDTH} ${HEIGHT}`, width: WIDTH,
  'font-family': 'system-ui, sans-serif',
}, svg('title', {}, document.title), svg('style', {}, style), svg('g', { id: 'player' },
  svg('rect', {
    x: 0.5, y: 0.5, width: WIDTH - 1, height: HEIGHT - 1, rx: 8,
    style: 'fill: var(--card); stroke: var(--line)',
  }),
  svg('g', { id: 'stage' }, parts)));
// Digits that no screen can show would only make the file larger.
image.querySelectorAll('g, line, circle, path').forEach(shape => [...shape.attributes]
  .forEach(it => it.value = it.value.replace(/(\.\d\d)\d+/g, '$1')));
window.onresize = null;
document.documentElement.replaceChildren(image);
