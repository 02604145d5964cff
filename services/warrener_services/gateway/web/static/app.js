/** The entry module of every page. */

import "./preferences.js";
import "./live.js";
