// How members and instances are rated, sorted and searched.

const SERVICES_TAG = "svc~";
const TROUBLES = ["failed", "critical", "warning", "maint"];
export const HEALTHS = ["passing", "warning", "critical", "maint"];

export const rank = (state) => (TROUBLES.includes(state) ? TROUBLES.indexOf(state) : TROUBLES.length);
export const compare = (a, b) => (a > b) - (a < b);
export const byName = (a, b) => compare(a.name, b.name);
const pairs = (tags) => Object.entries(tags).map(([key, value]) => `${key}=${value}`);

/** Return the text that filters search. */
const wordsOf = (...texts) => texts.flat().join("\n").toLowerCase();

/** Add an instance's `endpoint`, `status` and `words`. An overdue one is down, so all views show it as critical. */
export function described(instance) {
  const { name, id, node, address, port, tags, meta } = instance;
  const health = instance.is_overdue ? "critical" : instance.health;
  const host = address.includes(":") ? `[${address}]` : address;
  const endpoint = port ? `${host}:${port}` : host;
  return { ...instance, endpoint, health, status: health, words: wordsOf(name, id, node, endpoint, health, tags, pairs(meta)) };
}

/** Add a member's `state`, which gives its colour, its `health` in words, and `words`. */
export function judged(member, instances = []) {
  const { [SERVICES_TAG]: _, ...tags } = member.tags ?? {};
  let state = member.status;
  let health = "";
  if (state === "alive" && (instances.length || "health" in tags)) {
    const own = HEALTHS.find((each) => each === (tags.health ?? "passing")) ?? "warning";
    state = health = own;
    if ((own !== "maint" || instances[0]?.is_overdue) && rank(instances[0]?.health) < rank(own)) {
      state = instances[0].health;
      health = `${instances.filter((each) => each.health === state).length} of ${instances.length} ${state}`;
    }
  }
  return { ...member, tags, state, health, words: wordsOf(member.name, member.address, member.status, state, pairs(tags)) };
}
