/** Runs all suites in one process, so that they share one cluster. */

import "./cluster.js";

// A static import would run some suites while the cluster starts, and the runner would take their end for the run's.
await import("./suites.js");
