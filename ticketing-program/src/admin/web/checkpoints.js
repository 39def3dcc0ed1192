// The table of jobs, with problems first, and the line about those problems at the top of the page.

import {
  count, displayName, fillCells, find, make, plain, plural, renderList, showMessage, unescapeKey, write,
} from "./elements.js";
import { date, lastSuccess, state } from "./job.js";
import { keyButton } from "./locks.js";
import { getJson } from "./server.js";

const REFRESH_MS = 3000;
const PAGE = 20;
const DAY = 86400;
/** The most jobs that the line at the top names. */
const NAMED = 3;

/** The last job of each earlier page. The current page follows the last of them. */
let cursors = [];
/** The last job of the current page, if there is a next one. */
let next = null;
/** The ID of the latest request. Responses to earlier requests are ignored. */
let latestRequest = 0;
let nextRefresh = 0;

/** Reloads the table if a refresh is due. */
export async function refreshCheckpoints() {
  if (performance.now() < nextRefresh) return;
  const requestId = ++latestRequest;
  nextRefresh = Infinity;
  const { problems, page } = await loadAll().catch((error) => ({ page: { error } }));
  if (requestId !== latestRequest) return;
  showProblems(problems, page.error);
  nextRefresh = performance.now() + REFRESH_MS;
  // Status 501 says that this server or cluster keeps no checkpoints.
  const failure = page.error?.status === 501 ? "Not available" : "Failed to load jobs";
  showMessage(find("checkpoints-warning"), page.error ? null : warning(page));
  if (page.error) find("checkpoints-table").hidden = true;
  write(find("checkpoints-remark"), page.error ? `${failure}: ${page.error.message}` : show(page));
}

/** Fetches the first problems with any prefix, and the table's page. */
async function loadAll() {
  const prefix = unescapeKey(find("job-prefix").value);
  const cursor = cursors.at(-1);
  const problems = await list(true, "");
  if (cursor && !cursor.problem) return { problems, page: await list(false, prefix, cursor) };
  const first = prefix || cursor ? await list(true, prefix, cursor) : problems;
  return { problems, page: await fillPage(first, prefix) };
}

/** Appends the other jobs to the last problems. The API has only key order, so they are a listing of their own. */
async function fillPage(problems, prefix) {
  if (problems.next !== null) return problems;
  const rest = await list(false, prefix);
  // A job can recover between the two requests.
  const others = rest.checkpoints.filter((job) => !problems.checkpoints.some(({ key }) => key === job.key));
  return { ...rest, checkpoints: [...problems.checkpoints, ...others] };
}

function list(problem, prefix, cursor) {
  const query = new URLSearchParams({ problem, limit: PAGE, prefix });
  if (cursor) query.set("after", cursor.key);
  return getJson(`api/checkpoints?${query}`);
}

/** Shows the line at the top. After a failed request, it keeps its last text unless there are no checkpoints. */
function showProblems(problems, error) {
  if (error && error.status !== 501) return;
  const jobs = problems?.checkpoints.filter((job) => job.problem) ?? [];
  find("job-problems").hidden = jobs.length === 0;
  const total = `${problems?.next ? "More than " : ""}${plural(jobs.length, "job needs", "jobs need")}`;
  const names = jobs.slice(0, NAMED).map((job) => `\u2068${plain(job.key)}\u2069 (${job.problem})`);
  if (jobs.length > NAMED) names.push("…");
  write(find("job-problems").firstChild, `${total} attention: ${names.join(", ")}`);
}

function warning(page) {
  if (page.is_failing) return "The server cannot save checkpoints. These are the last saved values. Check its disk and log.";
  return null;
}

/** Renders a page and returns its summary. */
function show(page) {
  const jobs = page.checkpoints.slice(0, PAGE);
  const cells = ["holder", "", "more", "holder more", "figure more"];
  const head = ({ key }) => make("th", { scope: "row" }, keyButton({ key, isPast: true }));
  const row = (job) => make("tr", {}, head(job), ...cells.map((className) => make("td", { className })));
  renderList(find("checkpoints"), jobs, (job) => job.key, row, (line, job) => {
    const host = job.label ? displayName(job) : "–";
    fillCells([...line.children].slice(1), [state(job), lastSuccess(job), job.due ? date(job.due) : "–", host, number(job)]);
    line.classList.toggle("faulty", Boolean(job.problem));
  });
  next = page.next !== null || page.checkpoints.length > PAGE ? jobs.at(-1) : null;
  find("checkpoints-table").hidden = jobs.length === 0;
  find("previous-jobs").disabled = cursors.length === 0;
  find("next-jobs").disabled = next === null;
  if (jobs.length > 0) return `${count(page.used)} of at most ${count(page.limit)} checkpoints`;
  return find("job-prefix").value ? "No jobs match this search." : "None.";
}

/**
 * Adds the time to a number that is near the time of its run, as those of schedules and periods are. The time has no
 * zone, because the number of a long period is a reading of its zone's wall clock.
 */
function number(job) {
  const isTime = job.number >= 1e9 && job.number >= job.time - 366 * DAY && job.number <= job.time + DAY;
  return isTime ? `${job.number}\n${date(job.number, { timeZone: "UTC" })}` : job.number;
}

function turnTo(stack) {
  [cursors, next, nextRefresh] = [stack, null, 0];
  refreshCheckpoints();
}

find("job-problems").firstChild.addEventListener("click", () => {
  find("job-prefix").value = "";
  turnTo([]);
});
find("job-search").addEventListener("submit", (event) => event.preventDefault());
find("job-prefix").addEventListener("input", () => turnTo([]));
find("previous-jobs").addEventListener("click", () => turnTo(cursors.slice(0, -1)));
find("next-jobs").addEventListener("click", () => next !== null && turnTo([...cursors, next]));
