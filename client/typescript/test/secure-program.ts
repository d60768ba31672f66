/** Writes and reads with the credentials of the environment. Bun and Deno have their own transport for TLS. */

import { connect } from "rondel";

const bucket = connect().bucket<string>("private");
await bucket.set("program", "secret");
console.log((await bucket.get("program"))?.value);
