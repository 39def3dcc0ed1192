// The verdict at the top of the page, and the table of a cluster's nodes.

import { count, duration, fillCells, find, make, renderList, write } from "./elements.js";
import { getJson } from "./server.js";

const REFRESH_MS = 3000;

let nextRefresh = 0;
/** Whether the last check found a fault, or `null` before the first one. */
let hasFault = null;

/** Returns the badge's text and style. It is green only after a check that found no fault. */
export function badge(server) {
  if (!server.is_ready) return ["Not ready", "bad"];
  if (hasFault === null) return ["Checking …", ""];
  return hasFault ? ["Needs attention", "warn"] : ["Ready", "good"];
}

/** Checks the server and its cluster if that is due, and then calls `done`. */
export async function refreshVerdict(isNode, done) {
  if (performance.now() < nextRefresh) return;
  nextRefresh = Infinity;
  try {
    const [status, cluster] = await Promise.all([getJson("api/status"), isNode ? getJson("api/cluster") : null]);
    document.body.classList.toggle("may-change", !status.is_read_only);
    find("read-only").hidden = !status.is_read_only;
    if (cluster) showCluster(cluster);
    else showFiles(status.files ?? {}, status.storage_faults ?? []);
  } catch (error) {
    showVerdict("The state of this server is unknown.", [{ is_fault: true, text: `The check failed: ${error.message}` }]);
  }
  nextRefresh = performance.now() + REFRESH_MS;
  done();
}

function showVerdict(headline, findings) {
  hasFault = findings.some((finding) => finding.is_fault);
  find("verdict").hidden = headline === null;
  find("verdict").className = hasFault ? "bad" : findings.length > 0 ? "warn" : "good";
  write(find("headline"), headline ?? "");
  renderList(find("findings"), findings, (finding) => finding.text, () => make("li"), (item, finding) => {
    write(item, finding.text);
  });
}

function showFiles({ start_error, reload_error, is_outdated, is_unchecked }, storageFaults) {
  const findings = storageFaults.map((fault) => ({ is_fault: true, text: `It ${fault}. Check its disk.` }));
  if (start_error) findings.push({ is_fault: true, text: `It would not return from a restart: ${start_error}` });
  if (reload_error) findings.push({ is_fault: true, text: `It rejected its last reload: ${reload_error}` });
  if (is_outdated) findings.push({ is_fault: false, text: "Its credential files have changed since it loaded them." });
  if (is_unchecked) findings.push({ is_fault: false, text: "Its files are not checked, because one of them is a pipe." });
  showVerdict(findings.length > 0 ? "Check this server's files." : null, findings);
}

function roleOf(member, leader, slowMembers) {
  if (member.fault !== null) return slowMembers.includes(member.id) ? "slow" : "unreachable";
  if (member.id === leader) return "leader";
  return member.is_voter ? "follower" : "learner";
}

function showCluster({ by, diagnostics = [], findings = [], leader, members, name, slow_members = [], term }) {
  const warnings = diagnostics.flatMap((node) => node.warnings.map((text) => ({ text: `Node ${node.id}: ${text}` })));
  const isSafe = !findings.some((finding) => finding.is_fault);
  showVerdict(isSafe ? "Any one node can stop." : "It is not safe to stop a node.", [...findings, ...warnings]);
  const summary = leader === null ? `node ${by} cannot reach a leader` : `node ${leader} is the leader in term ${term}`;
  write(find("leader"), `${name}: ${summary}`);
  const cells = ["", "figure", "figure", ""];
  const create = () => make("tr", {}, make("th", { scope: "row" }), ...cells.map((className) => make("td", { className })));
  renderList(find("nodes"), members, (member) => member.id, create, (row, member) => {
    const heard = member.silent_seconds === null ? "–" : `${duration(member.silent_seconds)} ago`;
    const lag = member.lag === null || member.id === leader ? "–" : count(member.lag);
    fillCells(row.children, [member.id, roleOf(member, leader, slow_members), lag, heard, member.client]);
    const hasFaults = diagnostics.some((node) => node.id === member.id && node.faults);
    row.classList.toggle("faulty", member.fault !== null || member.is_ready === false || hasFaults);
  });
}
