/** The suites that start programs, which `check --runtimes` runs in Bun and Deno. */

import "./manual.js";
import "./security.js";
