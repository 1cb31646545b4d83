// Finds the lines in which two values differ, for the key browser.
//
// Values are strings with one character per byte.

const SHORT_LEN = 160; // bytes of a line that is shown in full; of a longer one, the differences
const EXCERPT_LEN = 4096; // bytes that are shown of one difference
const CONTEXT_LINES = 2; // equal lines around a difference
const CONTEXT_LEN = 24; // equal bytes around a difference within a long line
const STEPS = 2e7; // comparisons for two values, after which the rest counts as replaced
const EDITS = 2000; // insertions and removals in one search, whose memory grows with their square

// Returns the parts in which two lists or strings differ. A part has the range `from` to `to` in
// the first, and `start` to `end` in the second. Parts at most `gap` items apart are joined.
function differingParts(old, now, gap, budget) {
  let [first, to, end] = [0, old.length, now.length];
  while (first < Math.min(to, end) && old[first] === now[first]) first++;
  while (first < Math.min(to, end) && old[to - 1] === now[end - 1]) [to, end] = [to - 1, end - 1];
  const edits = shortestEdits(old.slice(first, to), now.slice(first, end), budget);
  if (!edits) return [{ from: first, to, start: first, end }];
  const parts = [];
  for (const { x, y, isInsertion } of edits) {
    const [from, start] = [first + x, first + y];
    if (!parts.length || from - parts.at(-1).to > gap) parts.push({ from, start });
    parts.at(-1).to = isInsertion ? from : from + 1;
    parts.at(-1).end = isInsertion ? start + 1 : start;
  }
  return parts;
}

// Myers' algorithm. Returns the insertions and removals that turn `old` into `now`, each with its
// index `x` in `old` and `y` in `now`, or null if that takes too long.
function shortestEdits(old, now, budget) {
  // The paths with the same number of edits that reach furthest, one for each diagonal.
  let paths = [{ x: 0, y: 0, edit: null }];
  while (paths.length <= EDITS) {
    for (const path of paths) {
      const began = path.x;
      while (path.x < old.length && old[path.x] === now[path.y]) {
        path.x++;
        path.y++;
      }
      if (path.x === old.length && path.y === now.length) {
        const edits = [];
        for (let edit = path.edit; edit; edit = edit.previous) edits.push(edit);
        return edits.reverse();
      }
      budget.steps -= 1 + path.x - began;
      if (budget.steps < 0) return null;
    }
    const shorter = paths;
    paths = Array.from({ length: shorter.length + 1 }, (_, at) => {
      const isInsertion = at === 0 || shorter[at - 1].x < shorter[at]?.x;
      const { x, y, edit: previous } = shorter[isInsertion ? at : at - 1];
      const edit = { x, y, isInsertion, previous };
      return isInsertion ? { x, y: y + 1, edit } : { x: x + 1, y, edit };
    });
  }
  return null;
}

// Returns the row for the bytes `from` to `to` of a line, widened to whole characters.
function excerpt(sign, index, line, from = 0, to = line.length) {
  const isInside = at => (line.charCodeAt(at) & 0xc0) === 0x80;
  let start = Math.max(from, 0);
  let end = Math.min(to, start + EXCERPT_LEN);
  for (let step = 0; step < 3; step++) {
    if (start > 0 && isInside(start)) start--;
    if (isInside(end)) end++;
  }
  const place = start ? `${index + 1}:${start + 1}` : `${index + 1}`;
  return { sign, place, raw: line.slice(start, end), isStart: !start, isEnd: end >= line.length };
}

// Yields a row for each line that differs, and for the equal lines around it. Of a long line that
// was changed, each difference is a row.
// biome-ignore lint/correctness/noUnusedVariables: key_browser.js calls it
function* differingLines(before, after) {
  const [old, now] = [before, after].map(value => value.match(/[^\n]*\n|[^\n]+/g) ?? []);
  const budget = { steps: STEPS };
  const indexes = (from, to) => Array.from({ length: to - from }, (_, at) => from + at);
  const long = (lines, from, to) => indexes(from, to).filter(at => lines[at].length > SHORT_LEN);
  const equal = (from, to) => indexes(from, to).map(at => excerpt("", at, now[at], 0, SHORT_LEN));
  function* side(sign, lines, from, to, rangesOfLong) {
    const ranges = rangesOfLong.values();
    for (const at of indexes(from, to)) {
      const found = lines[at].length > SHORT_LEN ? ranges.next().value : null;
      for (const [start, end] of found?.length ? found : [[0, Infinity]]) {
        yield excerpt(sign, at, lines[at], start - CONTEXT_LEN, end + CONTEXT_LEN);
      }
    }
  }
  const parts = differingParts(old, now, 0, budget);
  let shown = 0;
  for (const [number, { from, to, start, end }] of parts.entries()) {
    yield* equal(Math.max(shown, start - CONTEXT_LINES), start);
    // The first long line that was removed is compared with the first that was added, and so on.
    const added = long(now, start, end);
    const within = long(old, from, to).slice(0, added.length)
      .map((at, pair) => differingParts(old[at], now[added[pair]], 2 * CONTEXT_LEN, budget));
    yield* side("-", old, from, to, within.map(all => all.map(it => [it.from, it.to])));
    yield* side("+", now, start, end, within.map(all => all.map(it => [it.start, it.end])));
    shown = Math.min(end + CONTEXT_LINES, parts[number + 1]?.start ?? now.length);
    yield* equal(end, shown);
  }
}
