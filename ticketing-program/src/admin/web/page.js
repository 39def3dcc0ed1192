// The web UI's entry point. Renders the server's event stream.

import {
  count, displayName, duration, fillCells, find, make,
  plural, renderList, showMessage, timeOfDay, write,
} from "./elements.js";
import { refreshCheckpoints } from "./checkpoints.js";
import { badge, refreshVerdict } from "./cluster.js";
import { draw } from "./graphs.js";
import { refreshHistory } from "./history.js";
import { followUrl, isBlockedByAll, isReserved, keyButton, refreshLocks, refreshOpened, reservation } from "./locks.js";
import { ApiError, events, forgetToken, hasToken, useToken, whenVisible } from "./server.js";

const RETRY_MS = 1000;

let version = null;
let lastEvent = null;

function show(server) {
  // Reload after a server upgrade, because the scripts may no longer match the API.
  version ??= server.version;
  if (server.version !== version) location.reload();
  const { node } = server;
  const recent = server.leader_recent ?? server.recent;
  setBadge(...badge(server));
  const about = [`version ${server.version}`];
  if (server.reason) about.unshift(withLeader(server.reason, node));
  if (node) about.unshift(`this is node ${node.id}`);
  write(find("about"), about.join(" · "));
  document.title = `${server.is_ready ? "" : "Not ready: "}Ticketing`;

  const knowsLocks = server.knows_locks ?? true;
  // Only the leader grants locks, so a follower shows the leader's figures when it can get them.
  const isOwnHistory = node && !node.is_leading && !server.leader_recent;
  const here = node ? " on this node" : "";
  write(find("keys"), knowsLocks ? count(server.keys.used) : "–");
  write(find("last-token"), `last token ${server.last_token}`);
  write(find("waiters"), knowsLocks ? count(server.waiters.used) : "–");
  const oldest = server.oldest_wait_seconds;
  write(find("oldest-wait"), oldest !== null ? `longest wait ${duration(oldest)}` : knowsLocks ? "no waiters" : "unknown");
  const rate = recent.granted_per_second;
  write(find("grants"), isOwnHistory ? "–" : rate < 10 ? rate : count(rate));
  const { graphs } = recent;
  const step = graphs.step_seconds;
  const period = isOwnHistory ? "known only to the leader" : `in the last ${duration(Math.ceil(recent.seconds / step) * step)}`;
  write(find("wrong-period"), period);
  draw(find("keys-graph"), graphs.keys, graphs.known, step);
  draw(find("waiters-graph"), graphs.waiters, graphs.known, step);
  draw(find("grants-graph"), graphs.granted_per_second, graphs.known, step);
  for (const share of ["p50", "p90", "p99"]) write(find(share), recent.waits ? duration(recent.waits[share]) : "–");
  write(find("waited"), isOwnHistory ? period : `${plural(recent.waits?.count ?? 0, "queued grant", "queued grants")} ${period}`);
  for (const what of ["expired", "timed_out", "busy", "broken"]) write(find(what.replace("_", "-")), isOwnHistory ? "–" : count(recent[what]));
  showGates(server);
  write(find("connections"), plural(server.connections, "connection", "connections") + here);

  for (const id of ["queues-section", "locks-section", "checkpoints-section"]) find(id).hidden = !knowsLocks;
  if (!knowsLocks) find("job-problems").hidden = true;
  showMessage(find("elsewhere"), knowsLocks ? null : elsewhere(node));
  showQueues(server.queues);
  if (knowsLocks) {
    refreshLocks();
    refreshCheckpoints();
  }
  refreshHistory();
  refreshOpened();
  find("cluster").hidden = !node;
  refreshVerdict(Boolean(node), () => find("trouble").hidden && setBadge(...badge(server)));
}

/** Names the leader in a follower's note. */
function withLeader(reason, node) {
  const isKnown = node && node.leader !== null && node.leader !== node.id;
  return isKnown ? reason.replace("another node is the leader", `node ${node.leader} is the leader`) : reason;
}

/** Sets the readiness badge. */
function setBadge(word, kind) {
  write(find("readiness"), word);
  find("readiness").className = `badge ${kind}`;
}

function showGates(server) {
  const gates = [["keys", server.keys], ["waiters", server.waiters], ["in flight", server.acquires]];
  const create = ([name]) => {
    const meter = make("meter", { min: 0, high: 0.8, optimum: 0 });
    meter.setAttribute("aria-label", `${name}, share of the limit`);
    return make("div", {}, make("dt", {}, name), make("dd", {}, meter, make("span")));
  };
  renderList(find("gates"), gates, ([name]) => name, create, (line, [, gate]) => {
    const [meter, text] = line.lastChild.children;
    meter.value = gate.used / gate.limit;
    write(text, gate.is_closed ? "busy" : `${Math.floor((100 * gate.used) / gate.limit)}%`);
    line.classList.toggle("closed", gate.is_closed);
  });
}

function elsewhere({ leader }) {
  if (leader === null) return "The cluster has no leader. Locks cannot be granted or listed until one is elected.";
  return `This node cannot get the locks from the leader, node ${leader}. Try that node's web UI.`;
}

/** Describes what a lock's queue is waiting for. */
function cause(lock) {
  if (isReserved(lock)) return reservation(lock);
  if (isBlockedByAll(lock)) return `blocked by ${count(lock.holder_count)} holders`;
  const hold = lock.blocker ?? lock;
  const relation = lock.blocker ? `${count(lock.holder_count)} holders · blocked by` : "held by";
  return `${relation} ${displayName(hold)} for ${duration(hold.held_seconds)}`;
}

function showQueues(queues) {
  find("no-queues").hidden = queues.length > 0;
  const create = (lock) => make("li", {}, make("h3", {}, keyButton(lock)), make("p"), make("ul"));
  renderList(find("queues"), queues, (lock) => lock.key, create, (item, lock) => {
    const [, summary, waiters] = item.children;
    write(summary, `${plural(lock.waiters, "waiter", "waiters")} · ${cause(lock)}`);
    const line = () => make("li", {}, make("span"), make("span"), make("span"));
    renderList(waiters, [...lock.queue.entries()], ([at]) => at, line, (element, [, waiter]) => {
      fillCells(element.children, [displayName(waiter), `since ${timeOfDay(waiter.waiting_since)}`, duration(waiter.waited_seconds)]);
    });
  });
}

/** Shows that the connection is lost and when the displayed data was received. */
function showDisconnected(error) {
  console.warn(error);
  const why = error instanceof ApiError ? error.message : "the server is unreachable";
  const old = lastEvent === null ? "" : ` Showing data from ${lastEvent}.`;
  showMessage(find("trouble"), `Disconnected: ${why}.${old} Retrying …`);
  setBadge("Unknown", "");
  document.body.classList.toggle("old", lastEvent !== null);
  document.title = "Disconnected: Ticketing";
}

/** Prompts for the admin token. If the user dismisses the dialog, the next 401 response reopens it. */
function askForToken() {
  const dialog = find("token-dialog");
  showMessage(find("token-fault"), hasToken() ? "The server rejected this token." : null);
  find("token").value = "";
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", resolve, { once: true }));
}

async function follow() {
  for (;;) {
    await whenVisible();
    try {
      for await (const server of events()) {
        if (find("content").hidden) followUrl();
        find("content").hidden = false;
        showMessage(find("trouble"), null);
        document.body.classList.remove("old");
        lastEvent = timeOfDay(Date.now());
        show(server);
      }
      throw new Error("the server closed the connection");
    } catch (error) {
      if (document.hidden) continue;
      if (error.status === 401) {
        await askForToken();
        continue;
      }
      showDisconnected(error);
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

find("change-token").addEventListener("click", () => {
  forgetToken();
  location.reload();
});
find("token-form").addEventListener("submit", (event) => {
  event.preventDefault();
  useToken(find("token").value);
  find("token-dialog").close();
});
follow();
