// The table of checkpoints, which shows each job's last run.

import { count, displayName, fillCells, find, make, plain, renderList, unescapeKey, write } from "./elements.js";
import { getJson } from "./server.js";

const REFRESH_MS = 3000;
const PAGE = 20;

/** The stack of `after` keys for the pages visited. The current page's key is last. */
let cursors = [];
/** The `after` key of the next page, if there is one. */
let next = null;
/** The ID of the latest request. Responses to earlier requests are ignored. */
let latestRequest = 0;
let nextRefresh = 0;

/** Reloads the table if a refresh is due. */
export async function refreshCheckpoints() {
  if (performance.now() < nextRefresh) return;
  const requestId = ++latestRequest;
  nextRefresh = Infinity;
  const query = new URLSearchParams({ limit: PAGE, prefix: unescapeKey(find("job-prefix").value) });
  if (cursors.length > 0) query.set("after", cursors.at(-1));
  const page = await getJson(`api/checkpoints?${query}`).catch((error) => ({ error }));
  if (requestId !== latestRequest) return;
  nextRefresh = performance.now() + REFRESH_MS;
  // Status 501 says that this server or cluster keeps no checkpoints.
  const failure = page.error?.status === 501 ? "Not available" : "Failed to load jobs";
  write(find("checkpoints-remark"), page.error ? `${failure}: ${page.error.message}` : show(page));
}

/** Renders a page and returns its summary. */
function show(page) {
  const cells = ["", "holder", "figure more"];
  const row = () => make("tr", {}, make("th", { scope: "row" }), ...cells.map((className) => make("td", { className })));
  renderList(find("checkpoints"), page.checkpoints, (job) => job.key, row, (line, job) => {
    fillCells(line.children, [plain(job.key), lastRun(job), job.label ? displayName(job) : "–", job.number]);
  });
  next = page.next;
  find("checkpoints-table").hidden = page.checkpoints.length === 0;
  find("previous-jobs").disabled = cursors.length === 0;
  find("next-jobs").disabled = next === null;
  if (page.checkpoints.length > 0) return `${count(page.used)} of at most ${count(page.limit)} checkpoints`;
  return page.used > 0 ? "No jobs match this search." : "None.";
}

function lastRun({ number, time }) {
  if (number === 0) return "never";
  return time === 0 ? "unknown" : new Date(time * 1000).toLocaleString("en-GB");
}

function turnTo(stack) {
  [cursors, next, nextRefresh] = [stack, null, 0];
  refreshCheckpoints();
}

find("job-search").addEventListener("submit", (event) => event.preventDefault());
find("job-prefix").addEventListener("input", () => turnTo([]));
find("previous-jobs").addEventListener("click", () => turnTo(cursors.slice(0, -1)));
find("next-jobs").addEventListener("click", () => next !== null && turnTo([...cursors, next]));
