// The admin API client: requests and the event stream.

const TOKEN = "token";
/** The timeout for the event stream. The server sends an event every second. */
const SILENCE_MS = 5000;

/** An error response from the server. */
export class ApiError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** Stores the token until the tab is closed. */
export const useToken = (token) => sessionStorage.setItem(TOKEN, token);
export const forgetToken = () => sessionStorage.removeItem(TOKEN);
export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

export async function request(path, options = {}) {
  const headers = { "Content-Type": "application/json" };
  const token = sessionStorage.getItem(TOKEN);
  // Header values are byte strings, so send each UTF-8 byte as one character.
  if (token) headers.Authorization = `Bearer ${String.fromCharCode(...new TextEncoder().encode(token))}`;
  const answer = await fetch(path, { ...options, headers });
  if (answer.ok) return answer;
  const { error } = await answer.json().catch(() => ({ error: `HTTP status ${answer.status}` }));
  throw new ApiError(answer.status, error);
}

export const getJson = async (path) => (await request(path)).json();

/**
 * Yields the server's events until the stream closes or times out, or the tab is hidden. Uses `fetch`,
 * because `EventSource` cannot send a token.
 */
export async function* events() {
  const ending = new AbortController();
  const hide = () => document.hidden && ending.abort();
  document.addEventListener("visibilitychange", hide);
  let silence;
  const expect = () => {
    clearTimeout(silence);
    silence = setTimeout(() => ending.abort(new Error("the event stream timed out")), SILENCE_MS);
  };
  try {
    expect();
    const answer = await request("api/events", { signal: ending.signal });
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      expect();
      const parts = (text + value).split("\n\n");
      text = parts.pop();
      for (const part of parts) yield JSON.parse(part.slice("data:".length));
    }
  } finally {
    clearTimeout(silence);
    document.removeEventListener("visibilitychange", hide);
    ending.abort();
  }
}

/** Resolves when the tab is visible. */
export function whenVisible() {
  return new Promise((resolve) => {
    const check = () => {
      if (document.hidden) return;
      document.removeEventListener("visibilitychange", check);
      resolve();
    };
    document.addEventListener("visibilitychange", check);
    check();
  });
}
