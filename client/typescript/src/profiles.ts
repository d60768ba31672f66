/** Reads the profiles of `rondel profile set` (cli/src/profiles.rs). No error quotes the file, which has passwords. */

import { existsSync, readFileSync } from "node:fs";
import { isAbsolute, join } from "node:path";
import { parse, TomlError } from "smol-toml";
import { configError } from "./errors.js";
import { isRecord } from "./options.js";

/** `ca` and `certificate` are paths. */
export type Profile = { url: string[] } & Partial<Record<"user" | "password" | "ca" | "certificate", string>>;

/** Returns the profile of this name. Without a name, it returns the default profile, if there is one. */
export function readProfile(wanted: string | undefined): Profile | undefined {
  // The XDG Base Directory Specification says to ignore relative paths.
  const directory = [process.env.XDG_CONFIG_HOME ?? "", join(process.env.HOME ?? "", ".config")].find(isAbsolute);
  const path = directory === undefined ? "" : join(directory, "rondel/profiles.toml");
  const file = existsSync(path) ? readToml(path) : {};

  const name = wanted ?? file.default;
  if (name === undefined) return undefined;
  if (typeof name !== "string") throw configError(`\`default\` in ${path} must be a profile's name`);

  const profile = isRecord(file.profiles) ? file.profiles[name] : undefined;
  if (!isRecord(profile)) throw configError(`there is no profile "${name}": \`rondel profile list\` shows all`);
  if (!Object.entries(profile).every(isValidField)) {
    throw configError(`the profile "${name}" in ${path} has an unknown key or a wrong type`);
  }

  if ((profile as Partial<Profile>).url?.length) return profile as Profile;
  throw configError(`the profile "${name}" has no URL: add one with \`rondel profile set\``);
}

function readToml(path: string): Record<string, unknown> {
  try {
    return parse(new TextDecoder().decode(readFileSync(path)));
  } catch (error) {
    if (error instanceof TomlError) throw configError(`${path} has invalid TOML in line ${error.line}`);
    throw configError(`cannot read ${path}`, error);
  }
}

function isValidField([name, value]: [string, unknown]): boolean {
  if (["user", "password", "ca", "certificate"].includes(name)) return typeof value === "string";
  return (
    ["url", "hosts", "admin"].includes(name) && Array.isArray(value) && value.every((item) => typeof item === "string")
  );
}
