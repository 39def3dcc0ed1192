// The table of recent expiries and breaks.

import { displayName, duration, fillCells, find, make, plain, renderList, showMessage } from "./elements.js";
import { getJson } from "./server.js";

const REFRESH_MS = 3000;
const SHOWN = 20;

let nextRefresh = 0;

/** Reloads the table if a refresh is due. */
export async function refreshRecent() {
  if (performance.now() < nextRefresh) return;
  nextRefresh = Infinity;
  try {
    showRecent((await getJson("api/recent")).ended);
  } catch (error) {
    showMessage(find("recent-remark"), `Failed to load expiries and breaks: ${error.message}`);
  }
  nextRefresh = performance.now() + REFRESH_MS;
}

function showRecent(ended) {
  const cells = ["", "", "figure more", "more holder"];
  const row = () => make("tr", {}, make("th", { scope: "row", className: "holder" }), ...cells.map((className) => make("td", { className })));
  renderList(find("recent"), ended.slice(0, SHOWN), (hold) => hold.token, row, (line, hold) => {
    const time = new Date(hold.ended_at).toLocaleString("en-GB");
    fillCells(line.children, [hold.keys.map(plain).join(", "), hold.cause, time, duration(hold.held_seconds), hold.label ? displayName(hold) : "–"]);
  });
  find("recent-table").hidden = ended.length === 0;
  const more = ended.length > SHOWN ? `The newest ${SHOWN} are shown. "ticketing locks recent" lists all ${ended.length}.` : null;
  showMessage(find("recent-remark"), ended.length === 0 ? "None." : more);
}
