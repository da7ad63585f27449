// Events and queries in words. A request for a job has its arguments, which may be secret, so it is never quoted.

const REPORTS = ["run-progress", "run-done"];
const CHECK_QUERIES = ["_checks", "_health"]; // the page's own questions

/** Return an event or a query as a sentence; an empty string if it is only serfd's own traffic. */
export function sentenceOf(kind, { name, source, payload, withheld }) {
  const message = name.startsWith("run") && messageIn(payload);
  const from = source ? ` from ${source}` : "";
  if (kind === "query" ? CHECK_QUERIES.includes(name) : REPORTS.includes(name) && (withheld || message?.id)) return "";
  if (name === "run-stop" && typeof message?.stop === "string") return `stop of deploy ${message.stop} requested${from}`;
  const job = name === "run" && (messageIn(message?.request) ?? message)?.job;
  if (typeof job === "string") return `job ${job} requested${from}`;
  return `${kind === "query" ? "query" : "event"} ${name}${from}${payload ? `: ${payload}` : ""}`;
}

/** Return the JSON in a payload, which may begin with a signature; undefined if there is none. */
function messageIn(payload) {
  try {
    return JSON.parse(payload.startsWith("{") ? payload : payload.slice(65));
  } catch {
    return undefined;
  }
}
