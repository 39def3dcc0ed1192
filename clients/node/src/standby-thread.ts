// The standby's worker thread. It renews a ticket only if the renewal is overdue and the main thread is late, so an
// outage or a slow server causes no second stream of requests. It also renews the holds of closed clients.

import { performance } from "node:perf_hooks";
import { type MessagePort, parentPort } from "node:worker_threads";
import { credentialFields } from "./fields.js";
import { longestRenewalTimeout, renewal, renewalDueAt } from "./renewal.js";
import { validUntil } from "./reply.js";
import { type Seat, seatsOf, validityOf } from "./seat.js";
import { type FromStandby, ROUTE_INTERVAL_MS, type ToStandby } from "./standby-messages.js";
import { now } from "./time.js";
import { type Route, Transport } from "./transport.js";
import { Trigger } from "./trigger.js";
import { setDefaultCas } from "./trust.js";
import { Warnings } from "./warnings.js";

/** A blocked event loop is noticed soon after a scan, which leaves over half of the lease for the renewal. */
const SCANS_PER_LEASE = 40;
const MIN_SCAN_INTERVAL_MS = 50;
/** Bounds the steps that go unnoticed. A server allows 10 s for a TLS handshake, which takes several of them. */
const MAX_SCAN_INTERVAL_MS = 750;
/**
 * The main thread is late if a ping takes this share of a scan interval. After an outage, a renewal needs about ten turns
 * of the event loop to reconnect, so slower turns would use up the validity that the outage has left.
 */
const LATE_SHARE = 1 / 4;
/** A client that has had no ticket for this time sends its route again before its next one. */
const FORGET_AFTER_MS = 3 * ROUTE_INTERVAL_MS;
/** How long the thread outlives its last client, so that a client for each call stays cheap. */
const LINGER_MS = 1000;

/** What the standby knows of a client. */
interface Client {
  readonly route: Route;
  /** The main thread no longer renews the client's holds. */
  readonly isClosed: boolean;
  usedAt: number;
  /** It is created for the first renewal. */
  transport?: Transport;
}

const port = parentPort as MessagePort;
const seats: Seat[] = [];
const clients = new Map<number, Client>();
/** The renewals in flight, each with the state that its seat had at the start. */
const renewals = new Map<Seat, { state: bigint; stop: Trigger }>();
let clockOffset = 0;
let isPingPending = false;
let scanIntervalMs = Infinity;
let scans: ReturnType<typeof setInterval> | undefined;
let pingDeadline: ReturnType<typeof setTimeout> | undefined;
let lingering: ReturnType<typeof setTimeout> | undefined;

/** Returns the main thread's time. It lags by the delay of a message, and is never ahead, so no validity is too long. */
function mainTime(): number {
  return performance.now() + clockOffset;
}

function post(message: FromStandby): void {
  port.postMessage(message);
}

function ping(): void {
  if (isPingPending) return;
  isPingPending = true;
  post({ type: "ping" });
  if (scanIntervalMs < Infinity) pingDeadline = setTimeout(scan, scanIntervalMs * LATE_SHARE);
}

function onPong(): void {
  isPingPending = false;
  clearTimeout(pingDeadline);
}

function onMessage(message: ToStandby): void {
  if ("time" in message) clockOffset = message.time - performance.now();
  if (message.type === "page") seats.push(...seatsOf(message.page));
  else if (message.type === "trust") setDefaultCas(message.certificates);
  else if (message.type === "pong") onPong();
  else if (message.type === "leave") onLeave(message.number);
  else onRoute(message);
}

function onLeave(number: number): void {
  forget(number);
  linger();
}

/** On the main thread, a test runner could fake this timer, cancel it or report it as a leak. */
function linger(): void {
  clearTimeout(lingering);
  lingering = setTimeout(() => post({ type: "lingered" }), LINGER_MS);
}

function onRoute({ number, route, shortestLease, isClosed }: ToStandby & { type: "route" }): void {
  clients.get(number)?.transport?.close();
  clients.set(number, { route, isClosed, usedAt: performance.now() });
  const shareMs = (shortestLease * 1000) / SCANS_PER_LEASE;
  const intervalMs = Math.min(Math.max(shareMs, MIN_SCAN_INTERVAL_MS), MAX_SCAN_INTERVAL_MS);
  if (intervalMs < scanIntervalMs) scanEvery(intervalMs);
}

function scanEvery(intervalMs: number): void {
  scanIntervalMs = intervalMs;
  clearInterval(scans);
  if (intervalMs < Infinity) scans = setInterval(scan, intervalMs);
}

function scan(): void {
  const time = mainTime();
  const localTime = performance.now();
  const isLate = isPingPending;
  for (const [seat, { state, stop }] of renewals) {
    if (seat.state !== state || time >= validityOf(state)) stop.abort();
  }
  for (const seat of seats) {
    const { state } = seat;
    if (state === undefined) continue;
    const client = clients.get(seat.route);
    if (!client) continue;
    client.usedAt = localTime;
    const validity = validityOf(state);
    if (time < renewalDueAt(validity, seat.lease)) continue;
    // A ping also makes the main thread free the seats of a closed client that have expired.
    ping();
    const isRenewable = time < validity && validity < seat.renewUntil && !renewals.has(seat);
    if (isRenewable && (isLate || client.isClosed)) void renew(seat, state, client);
  }
  forgetIdleClients(localTime);
}

async function renew(seat: Seat, state: bigint, client: Client): Promise<void> {
  const number = seat.route;
  const hold = seat.read(state);
  if (!hold) return;
  const { key, token, id, lease } = hold;
  const warn = (message: string) => post({ type: "warning", number, message });
  client.transport ??= new Transport(client.route, new Warnings(warn));
  const request = renewal(credentialFields([key], token, id), lease, () => longestRenewalTimeout(lease));
  const stop = new Trigger();
  renewals.set(seat, { state, stop });
  const { reply } = await client.transport.call(request, stop);
  renewals.delete(seat);
  if (!reply) return;
  if (reply.code) seat.revoke(state);
  else seat.extend(state, mainTime() + validUntil(reply) - now());
}

/** A client need not be closed, so only time shows that it is gone. Without clients, the thread sleeps. */
function forgetIdleClients(localTime: number): void {
  for (const [number, { usedAt }] of clients) {
    if (localTime - usedAt >= FORGET_AFTER_MS) forget(number);
  }
  if (clients.size === 0) scanEvery(Infinity);
}

function forget(number: number): void {
  clients.get(number)?.transport?.close();
  clients.delete(number);
  post({ type: "forgotten", number });
}

port.on("message", onMessage);
// The first messages have waited for the thread to start, so their times are old.
ping();
