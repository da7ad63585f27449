// Events and queries in words. A request for a job has its arguments, which may be secret, so it is never quoted.

/** Return an event or a query as a sentence. */
export function sentenceOf(kind, { name, source, payload, nodes, tags }) {
  const message = name.startsWith("run") && messageIn(payload);
  const route = source ? ` from ${source}` : forWhom({ nodes, tags });
  if (name === "run-stop" && typeof message?.stop === "string") return `stop of deploy ${message.stop} requested${route}`;
  const job = name === "run" && (messageIn(message?.request) ?? message)?.job;
  if (typeof job === "string") return `job ${job} requested${route}`;
  return `${kind === "query" ? "query" : "event"} ${name}${route}${payload ? `: ${payload}` : ""}`;
}

/** Return an event's choice of members, such as " for web1, web2 with zone=a"; an empty string if it is for all. */
export function forWhom({ nodes, tags }) {
  if (!nodes && !tags) return "";
  const names = (nodes ?? []).join(", ");
  const patterns = Object.entries(tags ?? {}).map(([name, pattern]) => `${name}=${pattern}`).join(" and ");
  return ` for ${[names, patterns].filter(Boolean).join(" with ") || "no member"}`;
}

/** Return the JSON in a payload, which may begin with a signature; undefined if there is none. */
function messageIn(payload) {
  try {
    return JSON.parse(payload.startsWith("{") ? payload : payload.slice(65));
  } catch {
    return undefined;
  }
}
