import { performance } from "node:perf_hooks";
import { type Link, List } from "./list.js";
import { areTimersFake } from "./undocumented.js";

/** Timers that are due within this time of each other, as those of a batch are, share a runtime timer. */
const SLOT_MS = 5;
/** Enough for the timers of one call, which the next call of a loop then needs again. */
const MAX_SPARE_SLOTS = 8;

/** The runtime's own functions. Leases run in real time, so an application's fake timers must not stop them. */
export const platform = { setTimeout, clearTimeout, setImmediate, nextTick: process.nextTick };
const slots = new Map<number, Slot>();
/**
 * The slots whose timers have all been cancelled, oldest first. Starting and clearing runtime timers for each call
 * would take a fifth of its CPU time.
 */
const spares = new List<Slot>();
let deferred: (() => void)[] = [];
let isPlatformFake = areTimersFake();

/** If this module was loaded under fake timers, moves what is pending to the functions that replaced them. */
export function replaceFakeTimers(): void {
  if (!isPlatformFake) return;
  if (platform.setTimeout === setTimeout && platform.setImmediate === setImmediate) return;
  Object.assign(platform, { setTimeout, clearTimeout, setImmediate, nextTick: process.nextTick });
  isPlatformFake = areTimersFake();
  for (const slot of slots.values()) slot.arm();
  if (deferred.length > 0) platform.setImmediate.call(undefined, runDeferred);
}

/** Leaves an error to the runtime, as a timer of its own would, without skipping the callbacks that follow. */
function throwLater(error: unknown): void {
  platform.setImmediate.call(undefined, () => {
    throw error;
  });
}

function runDeferred(): void {
  const callbacks = deferred;
  deferred = [];
  for (const callback of callbacks) {
    try {
      callback();
    } catch (error) {
      throwLater(error);
    }
  }
}

/** Calls `callback` once the event loop has polled for I/O. */
export function defer(callback: () => void): void {
  replaceFakeTimers();
  if (deferred.length === 0) platform.setImmediate.call(undefined, runDeferred);
  deferred.push(callback);
}

export function clearSpareSlots(): void {
  while (spares.first) spares.first.value.clear();
}

function hasOnlySpareSlots(): boolean {
  return spares.size > 0 && spares.size === slots.size;
}

/**
 * Spare slots must not keep the process running, so they go unless the pending promise callbacks start a timer. That
 * happens before the event loop continues. An immediate would give the loop work, so a `beforeExit` listener that
 * calls the client would run for ever.
 */
function clearSpareSlotsIfIdle(): void {
  if (!hasOnlySpareSlots()) return;
  platform.nextTick.call(process, () => {
    if (hasOnlySpareSlots()) clearSpareSlots();
  });
}

/** The timers that share one runtime timer. */
class Slot {
  readonly #number: number;
  #timers: Timer[] = [];
  #pending = 0;
  #spare?: Link<Slot>;
  #handle?: ReturnType<typeof setTimeout>;

  constructor(number: number) {
    this.#number = number;
    this.arm();
  }

  /** Returns the slot that is due in `ms`. */
  static after(ms: number): Slot {
    replaceFakeTimers();
    const number = Math.ceil((performance.now() + ms) / SLOT_MS);
    let slot = slots.get(number);
    if (!slot) {
      slot = new Slot(number);
      slots.set(number, slot);
    }
    return slot;
  }

  arm(): void {
    const ms = Math.max(Math.ceil(this.#number * SLOT_MS - performance.now()), 0);
    this.#handle = platform.setTimeout.call(undefined, () => this.#fire(), ms);
  }

  add(timer: Timer): void {
    this.#spare?.remove();
    this.#timers.push(timer);
    this.#pending++;
  }

  onCancel(): void {
    this.#pending--;
    if (this.#pending !== 0 || slots.get(this.#number) !== this) return;
    this.#timers = [];
    this.#spare = spares.push(this);
    if (spares.size > MAX_SPARE_SLOTS) spares.first?.value.clear();
    clearSpareSlotsIfIdle();
  }

  clear(): void {
    if (this.#close()) platform.clearTimeout.call(undefined, this.#handle);
  }

  /** Returns false if the slot has already fired. */
  #close(): boolean {
    if (slots.get(this.#number) !== this) return false;
    slots.delete(this.#number);
    this.#spare?.remove();
    return true;
  }

  #fire(): void {
    if (!this.#close()) return;
    for (const timer of this.#timers) {
      try {
        timer.fire();
      } catch (error) {
        throwLater(error);
      }
    }
    clearSpareSlotsIfIdle();
  }
}

/** Calls a function after a delay, unless it is cancelled. It keeps the process running. */
export class Timer {
  #callback?: () => void;
  #slot?: Slot;

  constructor(ms: number, callback: () => void) {
    this.#callback = callback;
    this.start(ms);
  }

  cancel(): void {
    this.#slot?.onCancel();
    this.#slot = undefined;
    this.#callback = undefined;
  }

  fire(): void {
    this.#slot = undefined;
    if (this.#callback) this.onDue();
  }

  protected start(ms: number): void {
    this.#slot = Slot.after(ms);
    this.#slot.add(this);
  }

  protected onDue(): void {
    this.#callback?.();
  }
}

/**
 * A timer for a response. A blocked event loop must not use it up while a request waits to be sent or a response
 * to be read. Its last part therefore consists of three steps that start one after another, and the loop polls
 * once more before the call.
 */
export class Timeout extends Timer {
  readonly #stepMs: number;
  #steps = 3;

  constructor(ms: number, callback: () => void) {
    const stepMs = Math.min(ms / 4, 500);
    super(ms - 3 * stepMs, callback);
    this.#stepMs = stepMs;
  }

  protected override onDue(): void {
    if (this.#steps === 0) defer(() => super.onDue());
    else this.start(this.#stepMs);
    this.#steps--;
  }
}
