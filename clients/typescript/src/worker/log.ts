export const LEVELS = ["debug", "info", "warning", "error"] as const;
export type Level = (typeof LEVELS)[number];

let threshold = LEVELS.indexOf("info");

export function setLevel(level: Level): void {
  threshold = LEVELS.indexOf(level);
}

export function log(level: Level, message: string): void {
  if (LEVELS.indexOf(level) >= threshold)
    process.stderr.write(`${new Date().toISOString()} ${level.toUpperCase()} ${message}\n`);
}
