// The lock table, the lock details dialog and the form for breaking a lock.

import {
  addressOf, count, displayName, duration, fillCells, find, make,
  plain, plural, renderFacts, renderList, showMessage, timeOfDay, unescapeKey, write,
} from "./elements.js";
import { refreshJob, resetJob } from "./job.js";
import { ApiError, getJson, request } from "./server.js";
import { refreshTimeline, resetTimeline } from "./timeline.js";

const PAGE = 50;
/**
 * Listing a page scans every lock on the server, so the next refresh waits this many times as long as the
 * faster of the last two requests took. One slow reply may be a stall, but a large table slows them all.
 */
const BACKOFF_FACTOR = 10;
const TYPING_MS = 200;
const OPERATOR = "operator";
/** Starts the URL fragment of an open key. */
const KEY_FRAGMENT = "#key=";

/** The stack of `after` keys for the pages visited. The current page's key is last. */
let cursors = [];
/** The last key on the current page, or `null` while another page is loading. */
let lastKey = null;
/** The ID of the latest request. Responses to earlier requests are ignored. */
let latestRequest = 0;
let nextRefresh = 0;
let lastDuration = 0;
let typing = null;
/** The last known state of the lock in the details dialog. */
let opened = null;
/** The token after which the dialog's page of holders starts. */
let holdersAfter = 0;
/** The hold that the break form refers to. */
let target = null;

/** Returns whether a lock has no hold, and is reserved for a multi-key acquire. */
export const isReserved = (lock) => lock.token === undefined;

/** Returns whether a key has several holds, and they reach the limit of its first waiter. */
export const isBlockedByAll = ({ holder_count, queue: [first] }) => holder_count > 1 && first && (first.requested_limit ?? 1) <= holder_count;
const isShared = (lock) => lock.holder_count > 1;

/** Describes what a reserved key is waiting for. */
export const reservation = ({ needs }) => `reserved for a multi-key acquire${needs.length > 0 ? ` that needs ${needs.map(plain).join(", ")}` : ""}`;

/** Returns the facts that set a hold apart from a plain lock. */
function notes(hold) {
  const slot = hold.limit === 65535 ? `slot ${hold.slot}, shared` : `slot ${hold.slot}, limit ${hold.limit}`;
  return [hold.limit > 1 && slot, hold.renews && "renews", isShared(hold) && hold.blocks_queue && "blocks the queue"].filter(Boolean);
}

/** Reloads the table if a refresh is due or the user requested one. */
export async function refreshLocks(isRequested = false) {
  const start = performance.now();
  if (!isRequested && start < nextRefresh) return;
  const requestId = ++latestRequest;
  nextRefresh = Infinity;
  const query = new URLSearchParams({ holds: "all", limit: PAGE, prefix: unescapeKey(find("prefix").value), order: find("order").value });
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
  nextRefresh = end + Math.max(900, BACKOFF_FACTOR * Math.min(end - start, lastDuration));
  lastDuration = end - start;
}

function showLocks({ locks, before, behind, reserved = [], last_key }) {
  const name = (lock) => `${lock.token} ${lock.key}`;
  renderList(find("locks"), [...locks, ...reserved], name, createRow, (row, lock) => {
    const cells = [...row.children].slice(1);
    row.classList.toggle("queued", lock.waiters > 0);
    if (isReserved(lock)) return fillCells(cells, ["–", "–", count(lock.waiters), reservation(lock)]);
    const more = lock.has_more && `open the key for all ${count(lock.holder_count)} holders`;
    const holder = [displayName(lock), ...notes(lock), more].filter(Boolean).join(" · ");
    fillCells(cells, [duration(lock.held_seconds), duration(lock.lease_left_seconds), count(lock.waiters), holder]);
  });
  lastKey = last_key ?? null;
  const isPaged = find("order").value === "key";
  find("previous").disabled = cursors.length === 0;
  find("next").disabled = !isPaged || behind === 0;
  const keys = new Set([...locks, ...reserved].map((lock) => lock.key)).size;
  if (keys === 0) return find("prefix").value || find("label").value ? "No held locks match this search." : "No locks are held.";
  const holds = locks.length + reserved.length > keys ? `, with ${plural(locks.length, "hold", "holds")} shown` : "";
  return `Keys ${count(before + 1)} to ${count(before + keys)} of ${count(before + keys + behind)}${holds}`;
}

function createRow(lock) {
  const cells = ["figure more", "figure more", "figure", "holder"].map((className) => make("td", { className }));
  const head = make("th", { scope: "row" }, keyButton(lock));
  const actions = isReserved(lock) ? [] : [breakButton(lock, () => open(lock, true))];
  return make("tr", {}, head, ...cells, make("td", { className: "more" }, ...actions));
}

function breakButton(hold, onclick) {
  const button = make("button", { type: "button", className: "danger", onclick }, "Break …");
  button.setAttribute("aria-label", `Break ${plain(hold.key)}${hold.limit > 1 ? `, slot ${hold.slot}` : ""} …`);
  return button;
}

/** Creates a button that shows a lock's key and opens its details. With `isPast`, only the key is known. */
export function keyButton(lock) {
  return make("button", { type: "button", className: "key", onclick: () => open(lock, false) }, plain(lock.key));
}

function open(lock, isToBreak) {
  opened = lock;
  history.replaceState(null, "", KEY_FRAGMENT + encodeURIComponent(lock.key));
  holdersAfter = 0;
  showMessage(find("done"), null);
  showMessage(find("lock-over"), null);
  resetJob();
  resetTimeline(lock.key);
  find("lock-now").hidden = Boolean(lock.isPast);
  find("ask-break").hidden = true;
  write(find("lock-key"), plain(lock.key));
  if (!lock.isPast) showOpened({ ...lock, queue: lock.queue ?? [] });
  askToBreak(null);
  if (!find("lock").open) find("lock").showModal();
  reloadOpened();
  if (isToBreak) askToBreak(lock);
}

/** Opens the key that the URL names, or closes the details dialog if it names none. */
export function followUrl() {
  const key = location.hash.startsWith(KEY_FRAGMENT) && new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B")).get("key");
  if (!key) find("lock").close();
  else if (!find("lock").open || opened.key !== key) open({ key, isPast: true }, false);
}

/** Refreshes the details dialog, unless the user is confirming a break. */
export function refreshOpened() {
  if (find("lock").open && find("break").hidden) reloadOpened();
}

async function reloadOpened() {
  const { key } = opened;
  refreshJob(key);
  try {
    const lock = await getJson(`api/lock?holds=all&after=${holdersAfter}&key=${encodeURIComponent(key)}`);
    if (opened.key !== key) return;
    if (target && lock.holder_count === 1 && lock.token !== target.token) {
      showMessage(find("break-fault"), `The lock has a new holder (token ${lock.token}), which this request will not affect.`);
      return;
    }
    opened = lock;
    showMessage(find("lock-over"), null);
    showOpened(lock);
    refreshTimeline(lock);
  } catch (error) {
    if (opened.key !== key) return;
    showMessage(find("lock-over"), error.message);
    find("lock-now").hidden = true;
    refreshTimeline(null);
  }
  find("ask-break").disabled = !find("lock-over").hidden;
}

function factsOf(lock) {
  if (isReserved(lock)) return [["State", `Free, but ${reservation(lock)}`]];
  if (isBlockedByAll(lock)) return [["Queue blocked by", `${count(lock.holder_count)} holders`]];
  if (isShared(lock)) return lock.blocker ? [["Queue blocked by", `${displayName(lock.blocker)} (token ${lock.blocker.token})`]] : [];
  const facts = [
    ["Held by", addressOf(lock)],
    ["Since", `${timeOfDay(lock.held_since)}, for ${duration(lock.held_seconds)}`],
    ["Lease", `expires in ${duration(lock.lease_left_seconds)}`],
    ["Token", lock.token],
  ];
  if (lock.label) facts.unshift(["Label", displayName(lock)]);
  if (notes(lock).length > 0) facts.push(["Hold", notes(lock).join(" · ")]);
  if (lock.others?.length > 0) facts.push(["Held together with", lock.others.map(plain).join(", ")]);
  return facts;
}

function showHolders(lock) {
  const holders = lock.holders ?? [];
  find("lock-shared").hidden = !isShared(lock);
  write(find("lock-holding"), plural(lock.holder_count ?? 0, "holder", "holders"));
  find("first-holders").disabled = holdersAfter === 0;
  find("next-holders").disabled = !holders.at(-1)?.has_more;
  find("holder-pages").hidden = find("first-holders").disabled && find("next-holders").disabled;
  const row = (hold) => {
    const cells = ["", "figure more", "figure more"].map((className) => make("td", { className }));
    return make("tr", {}, make("th", { scope: "row" }), ...cells, make("td", {}, breakButton(hold, () => askToBreak(hold))));
  };
  renderList(find("lock-holders"), holders, (hold) => hold.token, row, (line, hold) => {
    fillCells(line.children, [displayName(hold), notes(hold).join(" · "), duration(hold.held_seconds), duration(hold.lease_left_seconds)]);
  });
}

function pageHolders(after) {
  holdersAfter = after;
  reloadOpened();
}

function showOpened(lock) {
  find("lock-now").hidden = false;
  const facts = factsOf(lock);
  find("ask-break").hidden = isReserved(lock) || isShared(lock);
  showHolders(lock);
  renderFacts(find("lock-facts"), facts);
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

/** Shows the break form for `hold`, or hides it. */
function askToBreak(hold) {
  target = hold;
  find("break").hidden = !hold;
  find("lock-buttons").hidden = Boolean(hold);
  showMessage(find("break-fault"), null);
  if (!hold) return;
  write(find("break-target"), `This ends only the hold of ${displayName(hold)}, with token ${hold.token}.`);
  find("by").value ||= sessionStorage.getItem(OPERATOR) ?? "";
  find("reason").value = "";
  (find("by").value ? find("reason") : find("by")).focus();
}

async function breakOpened(event) {
  event.preventDefault();
  const { key, token } = target;
  const [by, reason] = [find("by").value, find("reason").value];
  try {
    await request(`api/lock/break?key=${encodeURIComponent(key)}`, { method: "POST", body: JSON.stringify({ token, by, reason }) });
  } catch (error) {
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
find("lock").addEventListener("close", () => {
  const isLinked = location.hash.startsWith(KEY_FRAGMENT);
  if (isLinked && !find("lock").open) history.replaceState(null, "", location.pathname + location.search);
});
window.addEventListener("hashchange", () => find("content").hidden || followUrl());
find("ask-break").addEventListener("click", () => askToBreak(opened));
find("first-holders").addEventListener("click", () => pageHolders(0));
find("next-holders").addEventListener("click", () => pageHolders(opened.holders.at(-1).token));
find("leave-it").addEventListener("click", () => askToBreak(null));
find("break").addEventListener("submit", breakOpened);
