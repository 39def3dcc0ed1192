// Describes one job, for the table of jobs and in its key's dialog.

import { dateAndTime, displayName, find, plural, renderFacts, showMessage } from "./elements.js";
import { getJson } from "./server.js";

const REFRESH_MS = 3000;

/** The ID of the latest request. Responses to earlier requests are ignored. */
let latestRequest = 0;
let nextRefresh = 0;

export const date = (seconds, options) => (seconds === 0 ? "unknown" : dateAndTime(seconds * 1000, options));
const onHost = (party) => (party.label ? ` on ${displayName(party)}` : "");

/** Returns the state, and a line each for a run without a result and for the failures. */
export function state(job) {
  const lines = [job.state ?? "unknown"];
  if (job.started) lines.push(`no result from the run started ${date(job.time)}${onHost(job)}`);
  const { failure } = job;
  if (failure) {
    const reason = failure.reason ? `: ${displayName({ label: failure.reason })}` : "";
    lines.push(`${plural(failure.count, "failure", "failures")}, last ${date(failure.time)}${onHost(failure)}${reason}`);
  }
  return lines.join("\n");
}

export function lastSuccess(job) {
  const success = job.last_success ?? job.time;
  const isUntimed = job.number > 0 && job.time === 0;
  return success === 0 && !isUntimed ? "never" : date(success);
}

/** Clears the dialog's job for another key. */
export function resetJob() {
  ++latestRequest;
  nextRefresh = 0;
  showJob(null, null);
}

/** Reloads the job of the dialog's key if that is due. */
export async function refreshJob(key) {
  if (performance.now() < nextRefresh) return;
  const requestId = ++latestRequest;
  nextRefresh = Infinity;
  // A key sorts before all others that start with it.
  const query = new URLSearchParams({ limit: 1, prefix: key });
  const { checkpoints = [], error } = await getJson(`api/checkpoints?${query}`).catch((error) => ({ error }));
  if (requestId !== latestRequest) return;
  nextRefresh = performance.now() + REFRESH_MS;
  showJob(checkpoints.find((job) => job.key === key), error);
}

function showJob(job, error) {
  // Status 501 says that this server or cluster keeps no checkpoints.
  const hasFailed = error && error.status !== 501;
  showMessage(find("job-fault"), hasFailed ? `Failed to check whether this key has a job: ${error.message}` : null);
  find("job").hidden = !job;
  if (!job) return;
  const facts = [["State", state(job)], ["Last success", lastSuccess(job)]];
  if (job.due) facts.push(["Due", date(job.due)]);
  renderFacts(find("job-facts"), facts);
  find("job-facts").firstChild.classList.toggle("faulty", Boolean(job.problem));
}
