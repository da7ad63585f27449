// A map of the cluster: the closer two members are drawn, the shorter the round trip between them.

import { h, inNextFrame, svg } from "./dom.js";
import { go } from "./place.js";
import { get } from "./api.js";
import { roundTrip } from "./members.js";
import { poll } from "./poll.js";

const EDGE = 50; // pixels around the picture, for the names
const REFRESH = 15_000;
const LABEL = { font: "13px system-ui, sans-serif", height: 18, margin: 4 }; // the font is also in the style sheet
const LABELS_MAX = 200;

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
    new ResizeObserver(this.#draw).observe(this.picture);
    this.refresh = poll(store, {
      read: (options) => get("v1/members?status=alive&fields=name,coordinate", options),
      show: (answer, error) => this.#show(answer, error),
      pause: () => REFRESH,
      isWanted: () => !this.hidden,
    });
  }

  #show(answer, error) {
    this.#places = flatten(answer?.members.filter((member) => member.coordinate) ?? []);
    if (!answer) this.note.textContent = error?.message ?? "Waiting for this node …";
    else if (this.#places.size > 1) this.note.textContent = "Nearer means a shorter round trip.";
    else this.note.textContent = "There is a map when at least two members have coordinates, a minute after they have met.";
    this.#draw();
  }

  #drawNow() {
    if (this.hidden) return;
    const { width, height } = this.picture.getBoundingClientRect();
    const far = ([x, y]) => Math.max(Math.abs(x) / (width / 2 - EDGE), Math.abs(y) / (height / 2 - EDGE));
    const reach = Math.max(0, ...[...this.#places.values()].map(far)) || 1;
    const radius = this.#places.size > 100 ? 5 : 8;
    const dots = this.#store.sorted.filter(({ name }) => this.#places.has(name)).map((member) => {
      const [x, y] = this.#places.get(member.name);
      return { member, x: width / 2 + x / reach, y: height / 2 + y / reach };
    });
    // In a crowd, names must cover dots. Members in trouble come first, so they get the room.
    const taken = dots.length > 100 ? [] : dots.map(({ x, y }) => boxAround(x, y, 2 * radius, 2 * radius));
    const nodes = dots.map(({ member, x, y }, place) => {
      const label = place < LABELS_MAX && takeRoom(taken, member.name, { x, y, radius, width });
      return svg("g", { class: `node ${member.state}`, onclick: () => go({ view: "map", member: member.name }) },
        svg("title", {}, `${member.name} ${roundTrip(member.rtt_ms)}`),
        svg("circle", { cx: x, cy: y, r: radius }),
        ...(label ? [svg("text", label, member.name)] : []));
    });
    this.picture.replaceChildren(...nodes.reverse());
  }
}

const ruler = Object.assign(document.createElement("canvas").getContext("2d"), { font: LABEL.font });
const boxAround = (x, y, width, height) => ({ x, y, width, height });
const overlap = (a, b) => Math.abs(a.x - b.x) < (a.width + b.width) / 2 && Math.abs(a.y - b.y) < (a.height + b.height) / 2;

/** Return the centre of a name beside its dot, within the picture, and add it to `taken`; false if there is no room. */
function takeRoom(taken, name, { x, y, radius, width: pictureWidth }) {
  const width = ruler.measureText(name).width + 2 * LABEL.margin;
  const within = Math.min(Math.max(x, width / 2), pictureWidth - width / 2);
  const [across, down] = [radius + 1 + width / 2, radius + 1 + LABEL.height / 2];
  const box = [[within, y - down], [within, y + down], [x + across, y], [x - across, y]]
    .map((centre) => boxAround(...centre, width, LABEL.height))
    .find((each) => each.x >= width / 2 && each.x <= pictureWidth - width / 2 && !taken.some((other) => overlap(each, other)));
  if (!box) return false;
  taken.push(box);
  return { x: box.x, y: box.y };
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
