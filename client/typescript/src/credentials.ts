/** Finds the credentials: in the options, or else in the variables and the profile, as the `rondel` command does. */

import { readFileSync } from "node:fs";
import { displayText } from "./bytes.js";
import type { ConnectOptions } from "./config.js";
import { configError } from "./errors.js";
import type { Profile } from "./profiles.js";

/** The `Authorization` header, and PEM text. */
export type Credentials = Record<"authorization" | "ca" | "certificate", string | undefined>;

/** The settings of the environment or of a profile. */
type CredentialSource = Omit<Profile, "url"> & { passwordFile?: string };

export function resolveCredentials(options: ConnectOptions, profile: CredentialSource = {}): Credentials {
  if (options.fetch && (options.ca ?? options.certificate) !== undefined) {
    throw configError("`ca` and `certificate` have no effect on your own `fetch`: configure TLS there");
  }

  const environment: CredentialSource = {
    user: variable("RONDEL_USER"),
    password: variable("RONDEL_PASSWORD"),
    passwordFile: variable("RONDEL_PASSWORD_FILE"),
    ca: variable("RONDEL_CA"),
    certificate: variable("RONDEL_CERTIFICATE"),
  };
  const sources = options.profile ? [profile, environment] : [environment, profile];
  const user = options.user ?? sources.find((source) => source.user !== undefined)?.user;

  // A secret never passes from one user to another, except that the option `user` takes the place of RONDEL_USER.
  environment.user = options.user ?? environment.user;
  const login = sources.find(
    (source) => (source.user ?? user) === user && (source.password ?? source.passwordFile ?? source.certificate),
  );

  const pem = (name: "ca" | "certificate", source: CredentialSource | undefined): string | undefined => {
    if (options.fetch) return undefined;

    const setting = source === profile ? `the profile's ${name}` : `RONDEL_${name.toUpperCase()}`;
    const text = options[name] ?? readText(source?.[name], setting);
    return text === undefined ? undefined : displayText(text);
  };
  const ca = pem(
    "ca",
    sources.find((source) => source.ca),
  );
  const certificate = pem("certificate", login);
  if (certificate !== undefined && options.password === undefined) return { authorization: undefined, ca, certificate };

  const password =
    options.password ??
    login?.password ??
    readText(login?.passwordFile, "RONDEL_PASSWORD_FILE")?.replace(/[\r\n]+$/, "");
  return { authorization: basicAuthorization(user, password), ca, certificate };
}

export function variable(name: string): string | undefined {
  return process.env[name] === "" ? undefined : process.env[name];
}

function basicAuthorization(user: string | undefined, password: string | undefined): string | undefined {
  if (user === undefined) {
    if (password !== undefined) throw configError("a password needs a user: set `user` or RONDEL_USER");
    return undefined;
  }
  if (user.includes(":")) throw configError("HTTP authentication cannot carry a user's name with a colon");

  return `Basic ${Buffer.from(`${user}:${password ?? ""}`).toString("base64")}`;
}

/** Reads the file that a setting names. Windows' shells write it with a byte order mark, some in UTF-16. */
function readText(path: string | undefined, setting: string): string | undefined {
  if (path === undefined) return undefined;
  if (path.includes("-----BEGIN")) throw configError(`${setting} must name a file, not hold PEM text`);

  try {
    const bytes = readFileSync(path);
    return new TextDecoder(bytes[0] === 0xff && bytes[1] === 0xfe ? "utf-16le" : "utf-8").decode(bytes);
  } catch (cause) {
    throw configError(`cannot read ${path} (${setting})`, cause);
  }
}
