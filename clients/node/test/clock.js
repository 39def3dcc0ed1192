// Controls the clocks and timers that the client uses.
import os from "node:os";
import { Worker } from "node:worker_threads";
import { clearSpareSlots, platform } from "../dist/cjs/timer.js";

// The standby must not learn of this process's tickets. Their clock is simulated, the mock blocks with their clients,
// and renewals after a close could reach a later test's port. scenario.js runs clients in other processes.
Worker.prototype.postMessage = () => {};

// A suspension advances the wall clock and the uptime, but not the monotonic clock.
export const offsets = { wall: 0, uptime: 0 };
const realNow = performance.now.bind(performance);
const wallOrigin = Date.now() - realNow();
const uptimeOrigin = os.uptime() * 1000 - realNow();
/** How far simulations have moved the monotonic clock. */
let skew = 0;
let simulation;

const monotonic = () => simulation?.time ?? realNow() + skew;
performance.now = monotonic;
Date.now = () => Math.floor(wallOrigin + monotonic() + offsets.wall);
os.uptime = () => (uptimeOrigin + monotonic() + offsets.uptime) / 1000;

export function suspend(ms) {
  offsets.wall += ms;
  offsets.uptime += ms;
}

platform.setTimeout = (callback, ms) => {
  const timer = { callback, dueAt: monotonic() + ms };
  if (simulation) simulation.timers.add(timer);
  else timer.handle = setTimeout(callback, ms);
  return timer;
};
platform.clearTimeout = (timer) => {
  simulation?.timers.delete(timer);
  clearTimeout(timer.handle);
};

/** Stops time for the client, and returns a function that advances it. The mock's cleanup ends the simulation. */
export function simulateTime(stepMs = 100) {
  // They are armed in real time.
  clearSpareSlots();
  // A round start keeps timers from being rounded up to their slot.
  simulation = { time: Math.ceil(monotonic() / 100) * 100, timers: new Set() };
  return async (ms) => {
    for (let elapsed = 0; elapsed < ms; elapsed += stepMs) {
      simulation.time += stepMs;
      for (const timer of [...simulation.timers].sort((a, b) => a.dueAt - b.dueAt)) {
        if (timer.dueAt <= simulation.time && simulation.timers.delete(timer)) timer.callback();
      }
      await new Promise(setImmediate);
    }
  };
}

export function stopSimulation() {
  if (!simulation) return;
  const { time, timers } = simulation;
  simulation = undefined;
  skew = time - realNow();
  for (const timer of timers) timer.handle = setTimeout(timer.callback, timer.dueAt - time);
}
