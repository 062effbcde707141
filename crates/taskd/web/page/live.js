// The stream of events: opened again with longer and longer pauses, and closed while nobody looks.

const PAUSE_MAX = 15_000;
const SILENCE_MAX = 25_000; // a status comes every 10 s at the latest

/** Listens until the page is closed. `heard(event, data)` gets status, change and reset; `lost()` is told each time that nobody answers. */
export function listen(heard, lost) {
  let source = null;
  let last = ""; // the newest change that was heard
  let tries = 0;
  let timer = 0;

  const close = () => {
    clearTimeout(timer);
    source?.close();
    source = null;
  };

  const fail = () => {
    close();
    if (tries > 0) lost(); // one failure may be a restart
    const pause = Math.min(PAUSE_MAX, 500 * 2 ** tries++);
    timer = setTimeout(open, pause * (0.75 + Math.random() / 2));
  };

  const alive = () => {
    clearTimeout(timer);
    timer = setTimeout(fail, SILENCE_MAX);
  };

  function open() {
    close();
    if (document.hidden) return;
    source = new EventSource(last ? `v1/events?after=${encodeURIComponent(last)}` : "v1/events");
    source.onerror = fail;
    // What changed between the lists and the stream was told to nobody.
    if (!last) source.onopen = () => heard("reset");
    for (const name of ["status", "change", "reset"]) {
      source.addEventListener(name, (event) => {
        alive();
        tries = 0;
        last = name === "reset" ? "" : event.lastEventId || last;
        heard(name, event.data && JSON.parse(event.data));
      });
    }
    alive();
  }

  document.addEventListener("visibilitychange", open);
  addEventListener("pagehide", close);
  addEventListener("pageshow", ({ persisted }) => persisted && open());
  open();
  return open;
}
