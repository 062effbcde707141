// Lays out a dependency graph in layers. Coordinates are independent of the direction: `main` runs along the dependencies, and
// `cross` runs within a layer.
//
// Two measures make a graph compact. Parallel steps with the same edges form a block, which is a grid with
// one set of edges. A long sequence of layers wraps into several bands, like the lines of a text.

/** @typedef {[number, number]} Point */
/** @typedef {{ main: number, cross: number, length: number, breadth: number }} Area */
/** @typedef {Area & { rank: number, band: number, sources: Slot[], turn: Point[] }} Slot */
/** @typedef {{ name: string, after: StepOutline["after"], names: string[] }} Block */
/** @typedef {{ names: string[], on?: string, points: Point[] }} Link */
/** @typedef {{ centers: Map<string, Point>, grids: Area[], edges: Link[], size: Point }} Layout */
/**
 * @typedef {object} Options
 * @property {number} length of a step, along `main`
 * @property {number} breadth of a step, along `cross`
 * @property {number} gap between layers
 * @property {number} spacing within a layer
 * @property {number} abreast the largest number of a block's steps along `cross`
 * @property {number} bands
 */

const LANE = 10; // width of the lane in which an edge passes through a layer
const LANES_MAX = 5_000; // above this, edges take the direct way and can pass behind steps
const BLOCK_MIN = 5; // steps

/** Returns the value of a key that is known to be present.
 * @type {<T>(map: Map<string, T>, key: string) => T} */
export const lookup = (map, key) => /** @type {NonNullable<ReturnType<typeof map.get>>} */ (map.get(key));

/** Returns the layer of each step by name: the length of its longest chain of dependencies. The graph must have no cycles.
 * @type {(steps: (StepOutline | Block)[]) => Map<string, number>} */
export function depths(steps) {
  const byName = new Map(steps.map((step) => [step.name, step]));
  /** @type {Map<string, number>} */
  const found = new Map();
  /** @type {(name: string) => number} */
  const depth = (name) => {
    if (!found.has(name)) found.set(name, Math.max(-1, ...lookup(byName, name).after.map(({ step }) => depth(step))) + 1);
    return lookup(found, name);
  };
  for (const { name } of steps) depth(name);
  return found;
}

/** Combines steps that have the same dependencies and dependents. A block is named after its first step.
 * @type {(steps: StepOutline[], sizeMin: number) => Block[]} */
function toBlocks(steps, sizeMin) {
  const edges = new Map(steps.map(({ name, after }) => [name, after.map(({ step, on }) => `<${step} ${on}`)]));
  for (const { name, after } of steps) {
    for (const { step, on } of after) lookup(edges, step).push(`>${name} ${on}`);
  }
  /** @type {Map<string, StepOutline[]>} */
  const alike = new Map();
  for (const step of steps) {
    const key = lookup(edges, step.name).sort().join();
    alike.set(key, [...(alike.get(key) ?? []), step]);
  }
  const groups = [...alike.values()].flatMap((all) => (all.length < sizeMin ? all.map((one) => [one]) : [all]));
  const firsts = new Set(groups.map(([{ name }]) => name));
  return groups.map((group) => ({
    name: group[0].name,
    after: group[0].after.filter(({ step }) => firsts.has(step)),
    names: group.map(({ name }) => name),
  }));
}

/** Places the layers of a band, starting at a corner, and returns the opposite corner. Ordering by the mean
 * position of the sources reduces crossings. Aligning with the first source keeps chains straight, as far as
 * the broadest layer leaves room.
 * @type {(layers: Slot[][], corner: Point, options: Options) => Point} */
function placeBand(layers, [start, side], { gap, spacing }) {
  /** @type {(layer: Slot[]) => number} */
  const breadthOf = (layer) => layer.reduce((sum, { breadth }) => sum + breadth + spacing, -spacing);
  const extent = side + Math.max(0, ...layers.map(breadthOf));
  let main = start;
  for (const layer of layers) {
    for (const slot of layer) {
      slot.rank = slot.sources.reduce((sum, { cross }) => sum + cross, 0) / Math.max(1, slot.sources.length);
    }
    const length = Math.max(0, ...layer.map((slot) => slot.length));
    let free = side;
    let remaining = breadthOf(layer);
    for (const slot of layer.sort((one, two) => one.rank - two.rank)) {
      const aligned = slot.sources.length > 0 ? Math.min(...slot.sources.map(({ cross }) => cross)) : 0;
      slot.main = main;
      slot.cross = Math.max(free + slot.breadth / 2, Math.min(aligned, extent - remaining + slot.breadth / 2));
      remaining -= slot.breadth + spacing;
      free = slot.cross + slot.breadth / 2 + spacing;
    }
    main += length + gap;
  }
  return [main - gap, extent];
}

/** Places all layers, and returns their extent. A slot with edges to the next band gets a `turn`: a lane of
 * its own that leads back between the bands.
 * @type {(layers: Slot[][], options: Options) => Point} */
function placeBands(layers, options) {
  const perBand = Math.ceil(layers.length / options.bands);
  const bands = layers.flatMap((_, at) => (at % perBand === 0 ? [layers.slice(at, at + perBand)] : []));
  const turning = bands.map((_, at) => [...new Set(bands[at + 1]?.[0].flatMap(({ sources }) => sources))]);
  const margin = bands.length > 1 ? LANE * (1 + Math.max(...turning.map(({ length }) => length))) : 0;
  let main = 0;
  let cross = 0;
  for (const [at, band] of bands.entries()) {
    for (const slot of band.flat()) slot.band = at;
    const [end, side] = placeBand(band, [margin, cross], options);
    const slots = turning[at].sort((one, two) => two.cross - one.cross);
    for (const [index, slot] of slots.entries()) {
      const offset = LANE * (index + 1);
      slot.turn = [[end + offset, slot.cross], [end + offset, side + offset], [offset - LANE + 1, side + offset]];
    }
    main = Math.max(main, end + margin);
    cross = side + (slots.length > 0 ? LANE * (slots.length + 1) : 0);
  }
  return [main, cross];
}

/** Returns the points of an edge that passes through these slots. It bends only between layers.
 * @type {(slots: Slot[], gap: number) => Point[]} */
function route(slots, gap) {
  /** @type {Point[]} */
  const points = [[slots[0].main + slots[0].length, slots[0].cross]];
  for (const [at, to] of slots.slice(1).entries()) {
    const from = slots[at];
    if (from.band !== to.band) points.push(...from.turn, [from.turn[2][0], to.cross]);
    else if (from.cross !== to.cross) points.push([to.main - gap, from.cross]);
    points.push([to.main, to.cross]);
  }
  return points;
}

/** Returns the center of each step in reading order, the grids of the blocks, the edges and the total extent.
 * The position of an area is the middle of the side at which its edges arrive.
 * @type {(steps: StepOutline[], options: Options) => Layout} */
export function layout(steps, options) {
  const { length, breadth, gap, spacing, abreast } = options;
  const blocks = toBlocks(steps, Math.max(BLOCK_MIN, abreast + 1));
  const members = new Map(blocks.map(({ name, names }) => [name, names]));
  const depth = depths(blocks);
  /** @type {Slot[][]} */
  const layers = Array.from({ length: Math.max(0, ...depth.values()) + 1 }, () => []);
  /** @type {(layer: number, size: Point, sources: Slot[]) => Slot} */
  const add = (layer, [length, breadth], sources) => {
    const slot = { main: 0, cross: 0, length, breadth, rank: 0, band: 0, sources, turn: [] };
    layers[layer].push(slot);
    return slot;
  };
  /** @type {(count: number) => Point} */
  const blockSize = (count) => (count === 1 ? [length, breadth]
    : [Math.ceil(count / abreast) * (length + spacing) + spacing, abreast * (breadth + spacing) + spacing]);

  // Each block has a track: its own slot, followed by one lane in each layer that its edges cross. Its edges
  // share these lanes.
  const tracks = new Map(blocks.map(({ name, names }) =>
    [name, [add(lookup(depth, name), blockSize(names.length), [])]]));
  let lanes = 0;
  const edges = blocks.flatMap(({ name, names, after }) => after.map(({ step, on }) => {
    const track = lookup(tracks, step);
    const distance = lookup(depth, name) - lookup(depth, step);
    while (track.length < distance && lanes++ < LANES_MAX) {
      track.push(add(lookup(depth, step) + track.length, [0, LANE], track.slice(-1)));
    }
    const way = track.slice(0, distance);
    const [target] = lookup(tracks, name);
    target.sources.push(way[way.length - 1]);
    return { names: [...lookup(members, step), ...names], on, slots: [...way, target] };
  }));
  const size = placeBands(layers, lanes > LANES_MAX ? { ...options, bands: 1 } : options);

  const placed = blocks.map(({ name, names }) => ({ names, ...lookup(tracks, name)[0] }));
  placed.sort((one, two) => one.band - two.band || one.main - two.main || one.cross - two.cross);
  /** @type {Map<string, Point>} */
  const centers = new Map();
  for (const block of placed) {
    const inset = block.names.length > 1 ? spacing : 0;
    for (const [at, name] of block.names.entries()) {
      centers.set(name, [
        block.main + inset + Math.floor(at / abreast) * (length + spacing) + length / 2,
        block.cross - block.breadth / 2 + inset + (at % abreast) * (breadth + spacing) + breadth / 2,
      ]);
    }
  }
  return {
    centers,
    grids: placed.filter(({ names }) => names.length > 1),
    edges: edges.map(({ names, on, slots }) => ({ names, on, points: route(slots, gap) })),
    size,
  };
}
