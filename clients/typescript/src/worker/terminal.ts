import { closeSync } from "node:fs";
import { isatty } from "node:tty";

/** Returns a function that checks whether the terminal of the standard streams has been closed since this call. */
export function watchTerminal(): () => boolean {
  const terminals = [0, 1, 2].filter(isatty);
  const closed = (): number[] => terminals.filter((fd) => !isatty(fd));
  // Node.js aborts at exit if it cannot restore the settings of a terminal that it still has open.
  process.on("exit", () => closed().forEach((fd) => closeSync(fd)));
  return () => closed().length > 0;
}
