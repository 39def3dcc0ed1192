export interface Link<T> {
  readonly value: T;
  previous?: Link<T>;
  next?: Link<T>;
}

/**
 * A linked list for short-lived values in a long-lived owner. A `Set` would keep them until a full garbage
 * collection, because each of its discarded hash tables refers to the next.
 */
export class List<T> {
  first?: Link<T>;
  #last?: Link<T>;

  push(value: T): Link<T> {
    const link = { value, previous: this.#last, next: undefined };
    if (this.#last) this.#last.next = link;
    else this.first = link;
    this.#last = link;
    return link;
  }

  /** Has no effect on a link that has already been removed. */
  remove(link: Link<T>): void {
    const { previous, next } = link;
    if (previous) previous.next = next;
    else if (this.first === link) this.first = next;
    else return;
    if (next) next.previous = previous;
    else this.#last = previous;
    link.previous = link.next = undefined;
  }

  values(): T[] {
    const values = [];
    for (let link = this.first; link; link = link.next) values.push(link.value);
    return values;
  }
}
