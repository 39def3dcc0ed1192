// DOM and formatting helpers.

export const find = (id) => document.getElementById(id);

/** Creates an element with the given properties and children. */
export function make(name, properties = {}, ...content) {
  const element = Object.assign(document.createElement(name), properties);
  element.append(...content);
  return element;
}

/**
 * Sets an element's text only if it changed, which preserves the selection and avoids repeated screen reader
 * announcements.
 */
export function write(element, text) {
  if (element.textContent === String(text)) return;
  // A browser would break a line at the hyphens of a date. The dates are at the odd indexes.
  const parts = String(text ?? "").split(/(\d{4}-\d\d-\d\d)(?= \d\d:)/);
  element.replaceChildren(...parts.map((part, at) => (at % 2 ? make("time", {}, part) : part)));
}

/** Shows a message in an element, or hides the element if there is no message. */
export function showMessage(element, text) {
  write(element, text ?? "");
  element.hidden = !text;
}

/**
 * Renders `items` as the children of `parent`. Each item reuses the child with the same name, which preserves
 * focus. If the focused child is removed, focus moves to the enclosing section.
 */
export function renderList(parent, items, name, create, fill) {
  const focused = parent.contains(document.activeElement) ? document.activeElement : null;
  const known = new Map([...parent.children].map((child) => [child.dataset.name, child]));
  const children = items.map((item) => {
    const child = known.get(String(name(item))) ?? create(item);
    child.dataset.name = name(item);
    fill(child, item);
    return child;
  });
  for (const child of [...parent.children]) if (!children.includes(child)) child.remove();
  children.forEach((child, at) => {
    if (parent.children[at] !== child) parent.insertBefore(child, parent.children[at] ?? null);
  });
  if (focused && focused !== document.activeElement) {
    (focused.isConnected ? focused : parent.closest("[tabindex]"))?.focus({ preventScroll: true });
  }
}

/** Renders pairs of a name and a value in a description list. */
export function renderFacts(list, facts) {
  const term = ([name]) => make("div", {}, make("dt", {}, name), make("dd"));
  renderList(list, facts, ([name]) => name, term, (line, [, value]) => write(line.lastChild, value));
}

/** Sets the text of each cell. */
export function fillCells(cells, texts) {
  texts.forEach((text, at) => write(cells[at], text));
}

const SHAPING = /[\u200c\u200d\u180e\p{Variation_Selector}]/u;
const INVISIBLE = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/u;

/** Escapes controls, direction overrides and other invisible characters, by the rules of `escape.rs`. */
function escaped(text) {
  // The code point that a combining mark would attach to.
  let base = 0;
  return text.replace(/./gsu, (character) => {
    const code = character.codePointAt(0);
    let isPlain = !INVISIBLE.test(character);
    if (SHAPING.test(character)) isPlain = base > 0x7f;
    else if (/\p{Grapheme_Extend}/u.test(character)) isPlain &&= base > 0x20;
    else base = code;
    if (isPlain) return character;
    base = 0;
    return `\\u{${code.toString(16)}}`;
  });
}

/** A key as `ticketing locks` prints and accepts it. */
export const plain = (key) => escaped(key.replaceAll("\\u{", "\\u{5c}u{"));

/** Reverses `plain`. */
export const unescapeKey = (text) =>
  text.replace(/\\u\{((?:10|[\da-f])?[\da-f]{1,4})\}/gi, (_, hex) => String.fromCodePoint(parseInt(hex, 16)));

const numbers = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
export const count = (number) => numbers.format(number);

/** Formats a count with its singular or plural noun. */
export const plural = (number, one, more) => `${count(number)} ${number === 1 ? one : more}`;

/** Formats a duration in seconds, with less precision for longer durations. */
export function duration(seconds) {
  const text = (number, unit) => `${number}\u00a0${unit}`;
  if (seconds < 0.9995) return text(Math.round(seconds * 1000), "ms");
  if (seconds < 59.95) return text(Number.isInteger(seconds) ? seconds : seconds.toFixed(1), "s");
  const whole = Math.round(seconds);
  const [hours, minutes] = [Math.floor(whole / 3600), Math.floor(whole / 60) % 60];
  const parts = hours > 0 ? [[hours, "h"], [minutes, "min"]] : [[minutes, "min"], [whole % 60, "s"]];
  return parts.filter(([number]) => number > 0).map((part) => text(...part)).join("\u00a0");
}

/** Formats a timestamp as the local time of day. */
export const timeOfDay = (time) => new Date(time).toLocaleTimeString("en-GB");

/** Formats a timestamp as `2027-01-02 15:04:05`, which is the Swedish format. The default time zone is the local one. */
export const dateAndTime = (time, options) => new Date(time).toLocaleString("sv-SE", options);

/** Returns the address of a holder or waiter, or a placeholder if it has none. */
export function addressOf(party) {
  if (party.via) return `(via ${party.via})`;
  // A lock outlives the connection that acquired it.
  return party.peer ?? (party.connection === null ? "(unknown)" : "(disconnected)");
}

/**
 * Returns the label of a holder or waiter, or else its address. Unicode isolates keep a right-to-left label
 * from reordering the surrounding text.
 */
export const displayName = (party) => (party.label ? `\u2068${escaped(party.label)}\u2069` : addressOf(party));
