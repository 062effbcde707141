// Lays out a dependency graph in layers. Coordinates are independent of the direction: `main` runs along the dependencies, and
// `cross` runs within a layer.

/** @typedef {[number, number]} Point */
/** @typedef {{ main: number, cross: number, rank: number, size: number, sources: Slot[] }} Slot */
/** @typedef {{ from: string, to: string, on?: string, used: number }} Link */
/** @typedef {{ length: number, breadth: number, gap: number, spacing: number }} Sizes */
/** @typedef {{ centers: Map<string, Slot>, edges: (Link & { points: Point[] })[], main: number, cross: number }} Layout */

const LANE = 10; // width of the lane in which an edge passes through a layer
const LANES_MAX = 5_000; // above this, edges take the direct way and can pass behind steps

/** Returns the value of a key that is known to be present.
 * @type {<T>(map: Map<string, T>, key: string) => T} */
export const lookup = (map, key) => /** @type {NonNullable<ReturnType<typeof map.get>>} */ (map.get(key));

/** Returns the layer of each step by name: the length of its longest chain of dependencies. The graph must have no cycles.
 * @type {(steps: StepOutline[]) => Map<string, number>} */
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

/** Places steps of the given `length` (main) and `breadth` (cross), with `gap` between layers and `spacing` within a layer. Returns
 * the center of each step by name, the edges with the points at which they enter and leave layers, and the total extent.
 * @type {(steps: StepOutline[], sizes: Sizes) => Layout} */
export function layout(steps, { length, breadth, gap, spacing }) {
  const depth = depths(steps);
  /** @type {Slot[][]} */
  const layers = Array.from({ length: Math.max(0, ...depth.values()) + 1 }, () => []);
  /** @type {(layer: number, size: number, sources: Slot[]) => Slot} */
  const add = (layer, size, sources) => {
    const slot = { main: layer * (length + gap) + length / 2, cross: 0, rank: 0, size, sources };
    layers[layer].push(slot);
    return slot;
  };

  // Each step has a track: its own slot, followed by one lane in each layer that its edges cross. Its edges share these lanes.
  const tracks = new Map(steps.map(({ name }) => [name, [add(lookup(depth, name), breadth, [])]]));
  let lanes = 0;
  const edges = steps.flatMap(({ name, after }) => after.map(({ step, on }) => {
    const track = lookup(tracks, step);
    const distance = lookup(depth, name) - lookup(depth, step);
    while (track.length < distance && lanes++ < LANES_MAX) track.push(add(lookup(depth, step) + track.length, LANE, [track[track.length - 1]]));
    const used = Math.min(distance, track.length);
    lookup(tracks, name)[0].sources.push(track[used - 1]);
    return { from: step, to: name, on, used };
  }));

  // Ordering by the mean position of the sources reduces crossings. Aligning with the first source keeps chains straight, as far
  // as the broadest layer leaves room.
  /** @type {(layer: Slot[]) => number} */
  const breadthOf = (layer) => layer.reduce((sum, { size }) => sum + size + spacing, -spacing);
  const extent = Math.max(0, ...layers.map(breadthOf));
  for (const layer of layers) {
    for (const slot of layer) slot.rank = slot.sources.reduce((sum, { cross }) => sum + cross, 0) / Math.max(1, slot.sources.length);
    let free = 0;
    let remaining = breadthOf(layer);
    for (const slot of layer.sort((one, two) => one.rank - two.rank)) {
      const aligned = slot.sources.length > 0 ? Math.min(...slot.sources.map(({ cross }) => cross)) : 0;
      slot.cross = Math.max(free + slot.size / 2, Math.min(aligned, extent - remaining + slot.size / 2));
      remaining -= slot.size + spacing;
      free = slot.cross + slot.size / 2 + spacing;
    }
  }

  /** @type {(slot: Slot) => Point} */
  const enter = ({ main, cross }) => [main - length / 2, cross];
  /** @type {(slot: Slot) => Point} */
  const leave = ({ main, cross }) => [main + length / 2, cross];
  /** @type {(link: Link) => Point[]} */
  const points = ({ from, to, used }) => {
    // Only the lanes at which the edge bends are needed.
    const way = lookup(tracks, from).slice(0, used);
    const bends = way.flatMap((slot, at) => (way[at + 1] && way[at + 1].cross !== slot.cross ? [leave(slot), enter(way[at + 1])] : []));
    return [leave(way[0]), ...bends, leave(way[way.length - 1]), enter(lookup(tracks, to)[0])];
  };
  return {
    centers: new Map(steps.map(({ name }) => [name, lookup(tracks, name)[0]])),
    edges: edges.map((edge) => ({ ...edge, points: points(edge) })),
    main: layers.length * (length + gap) - gap,
    cross: extent,
  };
}
