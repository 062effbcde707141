// The function that the Piscina pool of libraries.ts runs.

export default function render(hangs: boolean): unknown {
  return hangs && new Promise(() => setInterval(() => undefined, 1000));
}
