/** The entry module of every page. */

import "./actions.js";
import "./controls.js";
import "./kept_files.js";
import "./keyboard.js";
import "./live.js";
import "./logout.js";
import "./preferences.js";
import "./previews.js";
import "./times.js";
