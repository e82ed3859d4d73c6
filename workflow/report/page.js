"use strict";
// Unfolds what a link or the printer needs, and searches claims, tables and figures. Scrolling is left to the browser,
// so that Back returns to the place.
const MOST_HITS = 8;
const box = document.getElementById("search");
const hitList = document.getElementById("found");
const entries = [...document.querySelectorAll("[data-title]")];

function unfold(hash) {
  let part = document.getElementById(decodeURIComponent(hash.slice(1)));
  for (; part; part = part.parentElement) if (part.localName === "details") part.open = true;
}

function simplify(text) {
  return text
    .normalize("NFKC") // A²CiD² becomes A2CiD2
    .toLowerCase()
    .replaceAll("_", " ")
    .replace(/\bfig\b\.?/g, "figure ")
    .replace(/\btab\b\.?/g, "table ")
    .replaceAll("a2cid2", "acid");
}

// The whole phrase in the title counts most, then its single words. An entry that lacks a word is no hit.
function score(entry, words) {
  const title = ` ${simplify(entry.dataset.title).replace(/[,:]/g, "")} `;
  const text = title + simplify(`${entry.id} ${entry.textContent}`);
  if (!words.every(word => text.includes(word))) return 0;
  const phrase = title.includes(` ${words.join(" ")} `) ? words.length : 0;
  return 1 + phrase + words.filter(word => title.includes(` ${word} `)).length;
}

function makeLine(content) {
  const line = document.createElement("li");
  line.append(content);
  return line;
}

function search() {
  const words = simplify(box.value).split(/\s+/).filter(Boolean);
  if (!words.length) return hitList.replaceChildren();
  const scored = entries.map(entry => ({ entry, points: score(entry, words) }));
  const best = Math.max(1, ...scored.map(hit => hit.points));
  const hits = scored.filter(hit => hit.points === best);
  const lines = hits.slice(0, MOST_HITS).map(({ entry }) =>
    Object.assign(document.createElement("a"), { href: `#${entry.id}`, textContent: entry.dataset.title }));
  if (!hits.length) lines.push("No matches");
  if (hits.length > MOST_HITS) lines.push(`${hits.length - MOST_HITS} more`);
  hitList.replaceChildren(...lines.map(makeLine));
}

function moveFocus(event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  const stops = [box, ...hitList.querySelectorAll("a")];
  stops.at((stops.indexOf(document.activeElement) + step) % stops.length).focus({ preventScroll: true });
}

box.parentElement.hidden = false;
box.parentElement.addEventListener("keydown", moveFocus);
box.parentElement.addEventListener("keydown", event => {
  if (event.key !== "Escape") return;
  hitList.replaceChildren();
  box.focus({ preventScroll: true });
});
box.addEventListener("input", search);
box.addEventListener("keydown", event => {
  if (event.key === "Enter") hitList.querySelector("a")?.click();
});
document.addEventListener("click", event => {
  const link = event.target.closest("a[href^='#']");
  if (link) unfold(link.hash);
  if (event.target !== box) hitList.replaceChildren();
});
addEventListener("hashchange", () => unfold(location.hash));
addEventListener("beforeprint", () => {
  const folded = entries.filter(entry => !entry.open);
  folded.forEach(entry => (entry.open = true));
  addEventListener("afterprint", () => folded.forEach(entry => (entry.open = false)), { once: true });
});
unfold(location.hash);
