// A map of the cluster: the closer two members are drawn, the shorter the round trip between them.

import { h, inNextFrame, svg } from "./dom.js";
import { go } from "./place.js";
import { get } from "./api.js";
import { roundTrip } from "./members.js";

const EDGE = 50; // pixels around the picture, for the names
const REFRESH = 15_000;
const LABEL = { width: 90, height: 16 }; // a name is left out where it would cover another one

export class ClusterMap extends HTMLElement {
  #store;
  #places = new Map();
  #draw = inNextFrame(() => this.#drawNow());

  setUp(store) {
    this.#store = store;
    this.picture = svg("svg", { role: "img", "aria-label": "Map" });
    this.note = h("p", { class: "empty" });
    this.append(this.note, this.picture);
    store.addEventListener("change", this.#draw);
    setInterval(() => this.refresh(), REFRESH);
    new ResizeObserver(this.#draw).observe(this.picture);
  }

  /** Read the coordinates again, if the map is visible. */
  async refresh() {
    if (this.hidden || !this.isConnected) return;
    try {
      const { members } = await get("v1/members?status=alive&fields=name,coordinate");
      this.#places = flatten(members.filter((member) => member.coordinate));
    } catch (error) {
      this.note.textContent = error.message;
      return;
    }
    this.note.textContent = this.#places.size > 1
      ? "Nearer means a shorter round trip."
      : "There is a map when at least two members have coordinates, a minute after they have met.";
    this.#draw();
  }

  #drawNow() {
    if (this.hidden) return;
    const { width, height } = this.picture.getBoundingClientRect();
    const far = ([x, y]) => Math.max(Math.abs(x) / (width / 2 - EDGE), Math.abs(y) / (height / 2 - EDGE));
    const reach = Math.max(0, ...[...this.#places.values()].map(far)) || 1;
    const drawn = [];
    const labels = [];
    for (const [name, place] of this.#places) {
      const member = this.#store.members.get(name);
      if (!member) continue;
      const [x, y] = [width / 2 + place[0] / reach, height / 2 + place[1] / reach];
      const text = `${name} ${roundTrip(member.rtt_ms)}`;
      drawn.push(
        svg("g", { class: `node ${member.state}`, onclick: () => go({ view: "map", member: name }) },
          svg("title", {}, text),
          svg("circle", { cx: x, cy: y, r: this.#places.size > 100 ? 5 : 8 }),
          ...(isFree(labels, x, y) ? [svg("text", { x, y: y - 13 }, name)] : [])),
      );
    }
    this.picture.replaceChildren(...drawn);
  }
}

/** Whether there is room for a name; if so, it is taken. */
function isFree(labels, x, y) {
  const isNear = ([otherX, otherY]) =>
    Math.abs(x - otherX) < LABEL.width && Math.abs(y - otherY) < LABEL.height;
  if (labels.some(isNear)) return false;
  labels.push([x, y]);
  return true;
}

/** Project the members' coordinates to the two directions in which they differ most; the centre is 0. */
export function flatten(members) {
  if (members.length < 2) return new Map();
  const points = members.map((member) => member.coordinate.vec);
  const size = points[0].length;
  const mean = Array.from({ length: size }, (_, i) => average(points.map((point) => point[i])));
  const centred = points.map((point) => point.map((value, i) => value - mean[i]));
  const first = mainDirection(centred, size, 0);
  const rest = centred.map((point) => minus(point, first));
  const second = mainDirection(rest, size, 1);
  return new Map(members.map(({ name }, i) => [name, [dot(centred[i], first), dot(centred[i], second)]]));
}

/** Return the direction in which the points differ most, by power iteration. */
function mainDirection(points, size, start) {
  let direction = Array.from({ length: size }, (_, i) => (i === start ? 1 : 0.1));
  for (let round = 0; round < 30; round++) {
    const next = new Array(size).fill(0);
    for (const point of points) {
      const along = dot(point, direction);
      for (let i = 0; i < size; i++) next[i] += along * point[i];
    }
    const length = Math.hypot(...next);
    if (!length) return direction.map((value) => value / Math.hypot(...direction));
    direction = next.map((value) => value / length);
  }
  return direction;
}

const average = (values) => values.reduce((sum, value) => sum + value, 0) / values.length;
const dot = (a, b) => a.reduce((sum, value, i) => sum + value * b[i], 0);
const minus = (point, direction) => {
  const along = dot(point, direction);
  return point.map((value, i) => value - along * direction[i]);
};

customElements.define("cluster-map", ClusterMap);
