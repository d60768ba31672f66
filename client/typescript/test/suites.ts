/** All suites, in order. Security comes last, since it affects the rest. */

import "./json.js";
import "./config.js";
import "./retries.js";
import "./round-trip.js";
import "./transport.js";
import "./nodes.js";
import "./javascript.js";
import "./fake-timers.js";
import "./cases.js";
import "./objects.js";
import "./codecs.js";
import "./concurrency.js";
import "./order.js";
import "./data-types.js";
import "./feeds.js";
import "./locks.js";
import "./transactions.js";
import "./search.js";
import "./manual.js";
import "./failures.js";
import "./security.js";
