// The lock table, the lock details dialog and the form for breaking a lock.

import {
  addressOf, count, displayName, duration, fillCells, find, make,
  plain, plural, renderList, showMessage, timeOfDay, unescapeKey, write,
} from "./elements.js";
import { ApiError, forgetToken, getJson, request } from "./server.js";

const PAGE = 50;
/**
 * Listing a page scans every lock on the server, so the next refresh waits this many times as long as the
 * request took.
 */
const BACKOFF_FACTOR = 10;
const TYPING_MS = 200;
const OPERATOR = "operator";

/** The stack of `after` keys for the pages visited. The current page's key is last. */
let cursors = [];
/** The last key on the current page, or `null` while another page is loading. */
let lastKey = null;
/** The ID of the latest request. Responses to earlier requests are ignored. */
let latestRequest = 0;
let nextRefresh = 0;
let typing = null;
/** The last known state of the lock in the details dialog. */
let opened = null;

/** Reloads the table if a refresh is due or the user requested one. */
export async function refreshLocks(isRequested = false) {
  const start = performance.now();
  if (!isRequested && start < nextRefresh) return;
  const requestId = ++latestRequest;
  nextRefresh = Infinity;
  const query = new URLSearchParams({ limit: PAGE, prefix: unescapeKey(find("prefix").value), order: find("order").value });
  query.set("label", unescapeKey(find("label").value));
  if (cursors.length > 0) query.set("after", cursors.at(-1));
  let summary;
  try {
    const found = await getJson(`api/locks?${query}`);
    if (requestId !== latestRequest) return;
    if (found.locks.length === 0 && found.before > 0) {
      // All locks on this page were released, so return to the first page.
      cursors = [];
      return refreshLocks(true);
    }
    summary = showLocks(found);
  } catch (error) {
    summary = `Failed to load locks: ${error.message}`;
  }
  if (requestId !== latestRequest) return;
  write(find("range"), summary);
  if (isRequested) write(find("heard"), summary);
  const end = performance.now();
  nextRefresh = end + Math.max(900, BACKOFF_FACTOR * (end - start));
}

function showLocks({ locks, before, behind }) {
  const name = (lock) => `${lock.token} ${lock.key}`;
  renderList(find("locks"), locks, name, createRow, (row, lock) => {
    const texts = [duration(lock.held_seconds), duration(lock.lease_left_seconds), count(lock.waiters), displayName(lock)];
    fillCells([...row.children].slice(1), texts);
    row.classList.toggle("queued", lock.waiters > 0);
  });
  lastKey = locks.at(-1)?.key ?? null;
  const isPaged = find("order").value === "key";
  find("previous").disabled = cursors.length === 0;
  find("next").disabled = !isPaged || behind === 0;
  if (locks.length === 0) return find("prefix").value || find("label").value ? "No held locks match this search." : "No locks are held.";
  return `${count(before + 1)} to ${count(before + locks.length)} of ${count(before + locks.length + behind)}`;
}

function createRow(lock) {
  const button = make("button", { type: "button", className: "danger", onclick: () => open(lock, true) }, "Break …");
  button.setAttribute("aria-label", `Break ${plain(lock.key)} …`);
  const cells = ["figure", "figure more", "figure", "more holder"].map((className) => make("td", { className }));
  const head = make("th", { scope: "row" }, keyButton(lock));
  return make("tr", {}, head, ...cells, make("td", { className: "more" }, button));
}

/** Creates a button that shows a lock's key and opens its details. */
export function keyButton(lock) {
  return make("button", { type: "button", className: "key", onclick: () => open(lock, false) }, plain(lock.key));
}

function open(lock, isToBreak) {
  opened = lock;
  showMessage(find("done"), null);
  showMessage(find("lock-over"), null);
  showOpened({ ...lock, queue: lock.queue ?? [] });
  askToBreak(false);
  find("lock").showModal();
  reloadOpened();
  if (isToBreak) askToBreak(true);
}

/** Refreshes the details dialog, unless the user is confirming a break. */
export function refreshOpened() {
  if (find("lock").open && find("break").hidden) reloadOpened();
}

async function reloadOpened() {
  const { key } = opened;
  try {
    const lock = await getJson(`api/lock?key=${encodeURIComponent(key)}`);
    if (opened.key !== key) return;
    if (!find("break").hidden && lock.token !== opened.token) {
      showMessage(find("break-fault"), `The lock has a new holder (token ${lock.token}), which this request will not affect.`);
      return;
    }
    opened = lock;
    showMessage(find("lock-over"), null);
    showOpened(lock);
  } catch (error) {
    if (opened.key !== key) return;
    showMessage(find("lock-over"), error.message);
  }
  find("ask-break").disabled = !find("lock-over").hidden;
}

function showOpened(lock) {
  write(find("lock-key"), plain(lock.key));
  const facts = [
    ["Held by", addressOf(lock)],
    ["Since", `${timeOfDay(lock.held_since)}, for ${duration(lock.held_seconds)}`],
    ["Lease", `expires in ${duration(lock.lease_left_seconds)}`],
    ["Token", lock.token],
  ];
  if (lock.label) facts.unshift(["Label", displayName(lock)]);
  if (lock.others?.length > 0) facts.push(["Held together with", lock.others.map(plain).join(", ")]);
  const term = ([name]) => make("div", {}, make("dt", {}, name), make("dd"));
  renderList(find("lock-facts"), facts, ([name]) => name, term, (line, [, value]) => write(line.lastChild, value));
  const shown = lock.queue.length < lock.waiters ? ` (first ${lock.queue.length} shown)` : "";
  write(find("lock-waiting"), lock.waiters ? `${plural(lock.waiters, "waiter", "waiters")}${shown}` : "No waiters");
  find("lock-queue").classList.toggle("empty", lock.queue.length === 0);
  const cells = ["", "figure more", "figure more"];
  const row = () => make("tr", {}, make("th", { scope: "row" }), ...cells.map((className) => make("td", { className })));
  renderList(find("lock-waiters"), [...lock.queue.entries()], ([at]) => at, row, (line, [, waiter]) => {
    const left = waiter.wait_left_seconds;
    const times = [timeOfDay(waiter.waiting_since), duration(waiter.waited_seconds), left === null ? "never" : duration(left)];
    fillCells(line.children, [waiter.label ? `${displayName(waiter)} (${addressOf(waiter)})` : addressOf(waiter), ...times]);
  });
}

function askToBreak(isAsked) {
  find("break").hidden = !isAsked;
  find("lock-buttons").hidden = isAsked;
  showMessage(find("break-fault"), null);
  if (!isAsked) return;
  find("by").value ||= sessionStorage.getItem(OPERATOR) ?? "";
  find("reason").value = "";
  (find("by").value ? find("reason") : find("by")).focus();
}

async function breakOpened(event) {
  event.preventDefault();
  const { key, token } = opened;
  const [by, reason] = [find("by").value, find("reason").value];
  try {
    await request(`api/lock/break?key=${encodeURIComponent(key)}`, { method: "POST", body: JSON.stringify({ token, by, reason }) });
  } catch (error) {
    find("change-token").hidden = error.status !== 403;
    const isKnown = error instanceof ApiError;
    showMessage(find("break-fault"), `${isKnown ? "Failed to break the lock" : "Outcome unknown; check the lock again"}: ${error.message}`);
    return;
  }
  sessionStorage.setItem(OPERATOR, by);
  find("lock").close();
  showMessage(find("done"), `Broke the lock ${plain(key)} (token ${token}). The server logged your name and reason.`);
  refreshLocks(true);
}

/** Discards the request in flight and the cursor for the next page. */
function invalidate() {
  ++latestRequest;
  lastKey = null;
}

/** Returns to the first page and reloads it after `delay`, which debounces typing. */
function restartSearch(delay) {
  cursors = [];
  invalidate();
  clearTimeout(typing);
  typing = setTimeout(() => refreshLocks(true), delay);
}

find("search").addEventListener("submit", (event) => {
  event.preventDefault();
  restartSearch(0);
});
for (const id of ["prefix", "label"]) find(id).addEventListener("input", () => restartSearch(TYPING_MS));
find("order").addEventListener("change", () => restartSearch(0));
find("next").addEventListener("click", () => {
  if (lastKey === null) return;
  cursors.push(lastKey);
  invalidate();
  refreshLocks(true);
});
find("previous").addEventListener("click", () => {
  cursors.pop();
  invalidate();
  refreshLocks(true);
});
find("close").addEventListener("click", () => find("lock").close());
find("ask-break").addEventListener("click", () => askToBreak(true));
find("change-token").addEventListener("click", () => {
  forgetToken();
  location.reload();
});
find("leave-it").addEventListener("click", () => askToBreak(false));
find("break").addEventListener("submit", breakOpened);
