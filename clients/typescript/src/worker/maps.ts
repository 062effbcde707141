/**
 * Returns a copy that replaces a map through which many short-lived entries pass. The owner calls this periodically.
 *
 * When V8 rehashes a map, the old table keeps its entries and a link to the new one. Once any table has reached the old generation,
 * all later tables and their entries therefore survive until a full collection, which makes minor collections ten times slower.
 * The copy starts a new chain.
 */
export function renewed<K, V>(map: Map<K, V>): Map<K, V> {
  return new Map(map);
}
