// The lock table, the lock details dialog and the form for breaking a lock.

import { clock, count, each, fillCells, find, from, make, plain, say, some, span, unescapeKey, who, write } from "./elements.js";
import { Refusal, ask, forgetToken, look } from "./server.js";

const PAGE = 50;
/**
 * Listing a page scans every lock on the server, so the next refresh waits this many times as long as the
 * request took.
 */
const REST = 10;
const TYPING_MS = 200;
const OPERATOR = "operator";

/** The stack of `after` keys for the pages visited. The current page's key is last. */
let begins = [];
/** The last key on the current page, or `null` while another page is loading. */
let lastKey = null;
/** The ID of the latest request. Responses to earlier requests are ignored. */
let question = 0;
let nextLook = 0;
let typing = null;
/** The last known state of the lock in the details dialog. */
let opened = null;

/** Reloads the table if a refresh is due or the user requested one. */
export async function refreshLocks(isWanted = false) {
  const start = performance.now();
  if (!isWanted && start < nextLook) return;
  const mine = ++question;
  nextLook = Infinity;
  const query = new URLSearchParams({ limit: PAGE, prefix: unescapeKey(find("prefix").value), order: find("order").value });
  if (begins.length > 0) query.set("after", begins.at(-1));
  let said;
  try {
    const found = await look(`api/locks?${query}`);
    if (mine !== question) return;
    if (found.locks.length === 0 && found.before > 0) {
      // All locks on this page were released, so return to the first page.
      begins = [];
      return refreshLocks(true);
    }
    said = showLocks(found);
  } catch (error) {
    said = `Failed to load locks: ${error.message}`;
  }
  if (mine !== question) return;
  write(find("range"), said);
  if (isWanted) write(find("heard"), said);
  const end = performance.now();
  nextLook = end + Math.max(900, REST * (end - start));
}

function showLocks({ locks, before, behind }) {
  const name = (lock) => `${lock.token} ${lock.key}`;
  each(find("locks"), locks, name, createRow, (row, lock) => {
    const texts = [span(lock.held_seconds), span(lock.lease_left_seconds), count(lock.waiters), who(lock)];
    fillCells([...row.children].slice(1), texts);
    row.classList.toggle("queued", lock.waiters > 0);
  });
  lastKey = locks.at(-1)?.key ?? null;
  const isPaged = find("order").value === "key";
  find("previous").disabled = begins.length === 0;
  find("next").disabled = !isPaged || behind === 0;
  if (locks.length === 0) return find("prefix").value ? "No held locks match this prefix." : "No locks are held.";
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
  say(find("done"), null);
  say(find("lock-over"), null);
  showOpened({ ...lock, queue: lock.queue ?? [] });
  askToBreak(false);
  find("lock").showModal();
  lookAtOpened();
  if (isToBreak) askToBreak(true);
}

/** Refreshes the details dialog, unless the user is confirming a break. */
export function refreshOpened() {
  if (find("lock").open && find("break").hidden) lookAtOpened();
}

async function lookAtOpened() {
  const { key } = opened;
  try {
    const lock = await look(`api/lock?key=${encodeURIComponent(key)}`);
    if (opened.key !== key) return;
    if (!find("break").hidden && lock.token !== opened.token) {
      say(find("break-fault"), `The lock has a new holder (token ${lock.token}), which this request will not affect.`);
      return;
    }
    opened = lock;
    say(find("lock-over"), null);
    showOpened(lock);
  } catch (error) {
    if (opened.key !== key) return;
    say(find("lock-over"), error.message);
  }
  find("ask-break").disabled = !find("lock-over").hidden;
}

function showOpened(lock) {
  write(find("lock-key"), plain(lock.key));
  const facts = [
    ["Held by", from(lock)],
    ["Since", `${clock(lock.held_since)}, for ${span(lock.held_seconds)}`],
    ["Lease", `expires in ${span(lock.lease_left_seconds)}`],
    ["Token", lock.token],
  ];
  if (lock.label) facts.unshift(["Label", who(lock)]);
  if (lock.others?.length > 0) facts.push(["Held together with", lock.others.map(plain).join(", ")]);
  const term = ([name]) => make("div", {}, make("dt", {}, name), make("dd"));
  each(find("lock-facts"), facts, ([name]) => name, term, (line, [, value]) => write(line.lastChild, value));
  const shown = lock.queue.length < lock.waiters ? ` (first ${lock.queue.length} shown)` : "";
  write(find("lock-waiting"), lock.waiters ? `${some(lock.waiters, "waiter", "waiters")}${shown}` : "No waiters");
  find("lock-queue").classList.toggle("empty", lock.queue.length === 0);
  const cells = ["", "figure more", "figure more"];
  const row = () => make("tr", {}, make("th", { scope: "row" }), ...cells.map((className) => make("td", { className })));
  each(find("lock-waiters"), [...lock.queue.entries()], ([at]) => at, row, (line, [, waiter]) => {
    const left = waiter.wait_left_seconds;
    const times = [clock(waiter.waiting_since), span(waiter.waited_seconds), left === null ? "never" : span(left)];
    fillCells(line.children, [waiter.label ? `${who(waiter)} (${from(waiter)})` : from(waiter), ...times]);
  });
}

function askToBreak(isAsked) {
  find("break").hidden = !isAsked;
  find("lock-buttons").hidden = isAsked;
  say(find("break-fault"), null);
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
    await ask(`api/lock/break?key=${encodeURIComponent(key)}`, { method: "POST", body: JSON.stringify({ token, by, reason }) });
  } catch (error) {
    find("change-token").hidden = error.status !== 403;
    const isKnown = error instanceof Refusal;
    say(find("break-fault"), `${isKnown ? "Failed to break the lock" : "Outcome unknown; check the lock again"}: ${error.message}`);
    return;
  }
  sessionStorage.setItem(OPERATOR, by);
  find("lock").close();
  say(find("done"), `Broke the lock ${plain(key)} (token ${token}). The server logged your name and reason.`);
  refreshLocks(true);
}

/** Discards the request in flight and the cursor for the next page. */
function turn() {
  ++question;
  lastKey = null;
}

/** Returns to the first page and reloads it after `delay`, which debounces typing. */
function startAnew(delay) {
  begins = [];
  turn();
  clearTimeout(typing);
  typing = setTimeout(() => refreshLocks(true), delay);
}

find("search").addEventListener("submit", (event) => {
  event.preventDefault();
  startAnew(0);
});
find("prefix").addEventListener("input", () => startAnew(TYPING_MS));
find("order").addEventListener("change", () => startAnew(0));
find("next").addEventListener("click", () => {
  if (lastKey === null) return;
  begins.push(lastKey);
  turn();
  refreshLocks(true);
});
find("previous").addEventListener("click", () => {
  begins.pop();
  turn();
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
