// Requests to this node. All URLs are relative, so that a proxy may serve the page under any path.

const SILENCE_MAX = 20_000; // milliseconds; even an idle stream has a record every 15 s
const NO_ANSWER = { title: "This node does not answer" };

/** An answer that is not a success, with the text that the server gave. The status is 0 if there is no answer. */
export class Refused extends Error {
  constructor(problem, status) {
    super([problem.title, problem.detail, problem.hint].filter(Boolean).join(". "));
    this.status = status;
  }
}

/** Return the error for a success that cannot have come from this node. */
export const foreignAnswer = () => new Refused({ ...NO_ANSWER, detail: "Something else has answered, such as a proxy's login page" }, 0);

/**
 * Send a request, and yield the text of its answer piece by piece. Throws Refused.
 * It gives up at `signal`, or after `silenceMax` without a byte. A change may take any time.
 */
async function* request(method, path, { body, signal, silenceMax = method === "GET" ? SILENCE_MAX : 0 }) {
  const abort = new AbortController();
  const giveUp = () => abort.abort();
  let timer;
  const restartTimer = () => {
    clearTimeout(timer);
    if (silenceMax) timer = setTimeout(giveUp, silenceMax);
  };
  signal?.addEventListener("abort", giveUp);
  try {
    restartTimer();
    const answer = await fetch(path, {
      method,
      // A plugin named `history` or `services` would answer otherwise.
      headers: { "X-Serfd-Builtin": "1", ...(body !== undefined && { "Content-Type": "application/json" }) },
      cache: "no-store",
      body: body === undefined ? undefined : JSON.stringify(body),
      signal: abort.signal,
    });
    if (!answer.ok) {
      const ofProxy = { ...NO_ANSWER, detail: `A proxy reports status ${answer.status}` };
      const problem = await answer.json().catch(() => undefined);
      throw new Refused(problem?.title ? problem : ofProxy, answer.status);
    }
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    for (;;) {
      restartTimer();
      const { done, value } = await reader.read();
      if (done) return;
      yield value;
    }
  } catch (error) {
    throw error instanceof Refused ? error : new Refused(NO_ANSWER, 0);
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", giveUp);
    giveUp();
  }
}

async function parsed(pieces) {
  let text = "";
  for await (const piece of pieces) text += piece;
  try {
    return JSON.parse(text);
  } catch {
    throw foreignAnswer();
  }
}

export const get = (path, options = {}) => parsed(request("GET", path, options));
export const send = (method, path, body) => parsed(request(method, path, { body }));

/**
 * Send a request whose answer is a stream; call `each({kind, id, data})` with every record in it.
 * A record that only keeps the stream alive has no `data`. `heard` is called whenever bytes arrive.
 */
export async function stream(method, path, { heard, ...options }, each) {
  let rest = "";
  for await (const piece of request(method, path, options)) {
    heard?.();
    const blocks = (rest + piece).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const lines = block.split("\n");
      const field = (name) => lines.find((line) => line.startsWith(`${name}: `))?.slice(name.length + 2);
      const data = field("data");
      each({ kind: field("event"), id: field("id"), data: data && JSON.parse(data) });
    }
  }
}

const RETRY = 2000; // milliseconds

/** Call `connect(signal)` again and again, with a pause after each end. Return a function that stops that. */
export function keepConnected(connect) {
  const abort = new AbortController();
  (async () => {
    while (!abort.signal.aborted) {
      await connect(abort.signal).catch((error) => error instanceof Refused || reportError(error));
      await new Promise((wake) => setTimeout(wake, RETRY));
    }
  })();
  return () => abort.abort();
}
