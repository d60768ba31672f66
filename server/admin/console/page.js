// The console's entry point, at the path that the dashboard's script has always had.

import "./console/main.js";
