// A seat describes one ticket in the memory that the main thread shares with the standby, so a lock costs no message.
// Both threads write only its first word, the state: a generation above the validity. The generation keeps a late
// renewal from extending the seat's next ticket.

const SEATS_PER_PAGE = 256;
const SEAT_BYTES = 256;
const WORD_BYTES = 8;
/** The positions in a seat, in words. The text is the request id and then the key, which has up to 128 bytes. */
const [STATE, TOKEN, ROUTE, LEASE, RENEW_UNTIL, TEXT_BYTES, TEXT] = [0, 1, 2, 3, 4, 5, 6];
const ID_LENGTH = 36;
/** In milliseconds, this is 139 years. */
const GENERATION = 1n << 42n;
const VALIDITY_MASK = GENERATION - 1n;
const FREE = 0n;

/** The validity of a ticket whose hold the server no longer has. */
export const NOT_HELD = 0;

/** What the standby needs to renew a ticket. Times are those of the main thread's clock. */
export interface Hold {
  key: string;
  token: bigint;
  id: string;
  /** In seconds. */
  lease: number;
  /** A validity that reaches this time needs no renewal, because of the maximum hold. */
  renewUntil: number;
}

/** Views of the memory of several seats. */
interface Page {
  integers: BigUint64Array;
  numbers: Float64Array;
  bytes: Buffer;
}

export function createPage(): SharedArrayBuffer {
  return new SharedArrayBuffer(SEATS_PER_PAGE * SEAT_BYTES);
}

export function seatsOf(memory: SharedArrayBuffer): Seat[] {
  const page = {
    integers: new BigUint64Array(memory),
    numbers: new Float64Array(memory),
    bytes: Buffer.from(memory),
  };
  return Array.from(
    { length: SEATS_PER_PAGE },
    (_, index) => new Seat(page, (index * SEAT_BYTES) / WORD_BYTES),
  );
}

export function validityOf(state: bigint): number {
  return Number(state & VALIDITY_MASK);
}

function toBits(validUntil: number): bigint {
  return BigInt(Math.max(Math.floor(validUntil), NOT_HELD + 1));
}

/** One thread's view of a seat. */
export class Seat {
  readonly #page: Page;
  readonly #at: number;
  #generation = 0n;

  constructor(page: Page, at: number) {
    this.#page = page;
    this.#at = at;
  }

  /** It is undefined while the seat is free. */
  get state(): bigint | undefined {
    const state = Atomics.load(this.#page.integers, this.#at + STATE);
    return state === FREE ? undefined : state;
  }

  /** The number of the client's route. */
  get route(): number {
    return this.#number(ROUTE);
  }

  get lease(): number {
    return this.#number(LEASE);
  }

  get renewUntil(): number {
    return this.#number(RENEW_UNTIL);
  }

  /** For the main thread: puts a ticket in a free seat. */
  fill(route: number, hold: Hold, validUntil: number): void {
    const { integers, numbers, bytes } = this.#page;
    const at = this.#at;
    integers[at + TOKEN] = hold.token;
    numbers[at + ROUTE] = route;
    numbers[at + LEASE] = hold.lease;
    numbers[at + RENEW_UNTIL] = hold.renewUntil;
    numbers[at + TEXT_BYTES] = bytes.write(hold.id + hold.key, (at + TEXT) * WORD_BYTES);
    this.#generation = BigInt.asUintN(64, this.#generation + GENERATION);
    this.setValidity(validUntil);
  }

  /** For the main thread. It may overwrite a result of the standby, which the next renewal then repeats. */
  setValidity(validUntil: number): void {
    Atomics.store(this.#page.integers, this.#at + STATE, this.#generation | toBits(validUntil));
  }

  /** For the main thread. */
  free(): void {
    Atomics.store(this.#page.integers, this.#at + STATE, FREE);
  }

  /** For the standby: returns the ticket, unless the seat has changed since it had `state`. */
  read(state: bigint): Hold | undefined {
    const { integers, bytes } = this.#page;
    const start = (this.#at + TEXT) * WORD_BYTES;
    const text = bytes.toString("utf8", start, start + this.#number(TEXT_BYTES));
    const hold = {
      key: text.slice(ID_LENGTH),
      token: integers[this.#at + TOKEN] as bigint,
      id: text.slice(0, ID_LENGTH),
      lease: this.lease,
      renewUntil: this.renewUntil,
    };
    return this.state === state ? hold : undefined;
  }

  /** For the standby: extends the validity, unless the seat has changed since it had `state`. */
  extend(state: bigint, validUntil: number): void {
    if (validUntil > validityOf(state)) this.#replace(state, toBits(validUntil));
  }

  /** For the standby: reports `not_held`, unless the seat has changed since it had `state`. */
  revoke(state: bigint): void {
    this.#replace(state, BigInt(NOT_HELD));
  }

  #replace(state: bigint, validity: bigint): void {
    Atomics.compareExchange(
      this.#page.integers,
      this.#at + STATE,
      state,
      (state & ~VALIDITY_MASK) | validity,
    );
  }

  #number(position: number): number {
    return this.#page.numbers[this.#at + position] as number;
  }
}
