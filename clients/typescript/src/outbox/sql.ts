// Reads the definition of the outbox.

import { TEXT } from "./definition.js";

const ENTRIES = new Map(
  Array.from(TEXT.matchAll(/^([a-z_.]+):(.*(?:\n .*)*)/gm), ([, name, text = ""]) => [
    name,
    text.replaceAll("\n    ", "\n").trim(),
  ]),
);
const REFERENCE = /\{([a-z_]+)(?: ([^{}]+))?\}/g;
const PARAMETER = /:([a-z_]+)/g;

/** No driver treats any of these characters as a parameter, and none needs an escape. */
const SCHEMA = /^(?!pg_)[A-Za-z_][A-Za-z0-9_-]{0,62}$/;

export type Parameters = Record<string, string | number | undefined>;

/** The statements for the tables in a schema. */
export class Statements {
  readonly #texts = new Map<string, string>();

  /** Throws a `TypeError` if the name is invalid. */
  constructor(readonly schema?: string) {
    if (schema !== undefined && !(typeof schema === "string" && SCHEMA.test(schema))) {
      throw new TypeError(
        `invalid schema ${JSON.stringify(schema).slice(0, 80)}: expected up to 63 letters, digits, _ and -, ` +
          "starting with a letter or _, but not with pg_",
      );
    }
    const prefix = schema ? `"${schema}".` : "";
    this.#texts.set("outbox", `${prefix}taskd_outbox`);
    this.#texts.set("lease", `${prefix}taskd_outbox_lease`);
    this.#texts.set("schema", schema ?? "");
  }

  /** Returns an entry of the definition, with parameters of the form `:name`. */
  text(name: string): string {
    const text = this.#texts.get(name) ?? this.#expand(name, "");
    this.#texts.set(name, text);
    return text;
  }

  /** Returns the statements that create the schema, the tables and their indexes. */
  script(): string {
    return this.schema ? `${this.text("create_schema")}\n${this.text("tables")}` : this.text("tables");
  }

  #expand(name: string, argument: string): string {
    return constant(name)
      .replaceAll("@", argument)
      .replace(REFERENCE, (_, other: string, argument?: string) =>
        argument ? this.#expand(other, argument) : this.text(other),
      );
  }
}

export function constant(name: string): string {
  const text = ENTRIES.get(name);
  if (text === undefined) throw new Error(`the definition of the outbox has no entry ${name}`);
  return text;
}

export function number(name: string): number {
  return Number(constant(name));
}

/** Replaces the parameters of a statement with literals. */
export function bind(statement: string, parameters: Parameters): string {
  return statement.replace(PARAMETER, (_, name: string) => literal(parameters[name]));
}

/** Quotes a value. The result does not depend on `standard_conforming_strings`. */
function literal(value: Parameters[string]): string {
  if (value === undefined) return "NULL";
  if (typeof value === "number") return `(${value})`;
  return `E'${value.replaceAll("\0", "").replace(/['\\]/g, "$&$&")}'`;
}
