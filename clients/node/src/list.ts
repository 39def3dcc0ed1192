/** A value's place in a {@link List}. */
export class Link<T> {
  list?: List<T>;
  previous?: Link<T>;
  next?: Link<T>;

  constructor(readonly value: T) {}

  /** Has no effect on a link that is in no list. */
  remove(): void {
    const { list, previous, next } = this;
    if (!list) return;
    if (previous) previous.next = next;
    else list.first = next;
    if (next) next.previous = previous;
    else list.last = previous;
    list.size--;
    this.list = undefined;
    this.previous = undefined;
    this.next = undefined;
  }
}

/**
 * A linked list for short-lived values in a long-lived owner. A `Set` would keep them until a full garbage
 * collection, because each of its discarded hash tables refers to the next.
 */
export class List<T> {
  first?: Link<T>;
  last?: Link<T>;
  size = 0;

  push(value: T): Link<T> {
    const link = new Link(value);
    link.list = this;
    link.previous = this.last;
    if (this.last) this.last.next = link;
    else this.first = link;
    this.last = link;
    this.size++;
    return link;
  }

  values(): T[] {
    const values = [];
    for (let link = this.first; link; link = link.next) values.push(link.value);
    return values;
  }
}
