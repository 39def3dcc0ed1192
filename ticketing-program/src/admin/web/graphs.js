// The graphs of the last minutes.

import { count, duration, write } from "./elements.js";

const HEIGHT = 20;

/** Returns the runs of consecutive known values, each as a list of `[index, value]`. */
function knownRuns(values, known) {
  const runs = [[]];
  values.forEach((value, at) => {
    if (known[at] === false) runs.push([]);
    else runs.at(-1).push([at, value]);
  });
  return runs.filter((run) => run.length > 0);
}

function shape(name, corners) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  element.setAttribute("points", corners.join(" "));
  return element;
}

/** Draws one value per `step` seconds, and leaves a gap where `known` is false. */
export function draw(graph, values, known, step) {
  const runs = knownRuns(values, known);
  const greatest = Math.max(1, ...runs.flat().map(([, value]) => Math.ceil(value)));
  const height = (value) => (HEIGHT - (value / greatest) * HEIGHT).toFixed(2);
  const shapes = runs.flatMap((run) => {
    const [first, firstValue] = run[0];
    // Each value ends its step, so the first one also covers the step before it.
    const line = [`${first},${height(firstValue)}`, ...run.map(([at, value]) => `${at + 1},${height(value)}`)];
    const area = [`${first},${HEIGHT}`, ...line, `${first + run.length},${HEIGHT}`];
    return [shape("polygon", area), shape("polyline", line)];
  });
  const svg = graph.querySelector("svg");
  svg.setAttribute("viewBox", `0 0 ${Math.max(1, values.length)} ${HEIGHT}`);
  svg.replaceChildren(...shapes);
  write(graph.querySelector(".top"), count(greatest));
  write(graph.querySelector(".start"), values.length > 0 ? `${duration(values.length * step)} ago` : "");
  write(graph.querySelector(".gap"), known.includes(false) ? "gaps have no data" : "");
}
