// The suites share one cluster and one browser, so they run in one process. The last one kills nodes.

import "./frame.js";
import "./cluster-pages.js";
import "./data-pages.js";
import "./dynamodb-page.js";
import "./search-page.js";
import "./feeds-page.js";
import "./administration-pages.js";
import "./every-page.js";
import "./failures.js";
