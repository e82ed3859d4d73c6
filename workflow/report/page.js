"use strict";
// Unfolds what a link or the printer needs, keeps the place for Back, and searches claims, tables, figures and values.
const MOST_HITS = 8;
const PHRASE = 10; // points for the whole phrase; if an entry has it, those with only its words are left out
const box = document.getElementById("search");
const hitList = document.getElementById("found");
const entries = [...document.querySelectorAll("[data-title]")];
const places = [...document.querySelectorAll("main :is(h1, h2, p, summary, tr, li, img)")];

function unfold(hash) {
  let part = document.getElementById(hash.slice(1));
  for (; part; part = part.parentElement) if (part.localName === "details") part.open = true;
}

// The browser restores a distance from the page's top, which is wrong once something above has been unfolded.
function keepPlace() {
  const place = places.findIndex(part => part.checkVisibility() && part.getBoundingClientRect().bottom > 0);
  history.replaceState({ place, top: places[place].getBoundingClientRect().top }, "");
}

function returnToPlace() {
  scrollBy(0, places[history.state.place].getBoundingClientRect().top - history.state.top);
  history.replaceState(null, "");
}

// Returns the words of a text, with a space before and after each.
function simplify(text) {
  const words = text
    .normalize("NFKC") // A²CiD² becomes A2CiD2
    .toLowerCase()
    .replaceAll("a2cid2", "acid")
    .replace(/[_,:;()]|\.(?!\d)/g, " ")
    .replace(/\bfig(ure)?\.?(?![a-z])/g, "figure ")
    .replace(/\btab(le)?\.?(?![a-z])/g, "table ");
  return ` ${words} `.replace(/\s+/g, " ");
}

function isVerdict(phrase) {
  return box.dataset.verdicts.split(",").includes(phrase.trim());
}

// The phrase counts most in the title, then in the text, then single words in the title. All words have to occur.
// The name of a verdict finds the claims that have it. A published value is found by its number alone.
function score(entry, phrase) {
  const words = phrase.trim().split(" ");
  const title = simplify(entry.dataset.title);
  if (isVerdict(phrase)) return Number(entry.dataset.verdict === phrase.trim());
  if (entry.dataset.value) {
    if (!words.includes(entry.dataset.value) || !words.every(word => title.includes(` ${word} `))) return 0;
    return title.includes(" full size ") ? 2000 : 1000;
  }
  const text = title + simplify(`${entry.id} ${entry.textContent}`);
  if (!words.every(word => text.includes(word))) return 0;
  const inTitle = words.filter(word => title.includes(` ${word} `)).length;
  return 1 + 10 * PHRASE * title.includes(phrase) + PHRASE * text.includes(phrase) + inTitle;
}

function makeLine(content) {
  const line = document.createElement("li");
  line.append(content);
  return line;
}

function search() {
  const phrase = simplify(box.value);
  if (!phrase.trim()) return hitList.replaceChildren();
  const scored = entries.map(entry => ({ entry, points: score(entry, phrase) }));
  const least = scored.some(hit => hit.points > PHRASE) ? PHRASE : 1;
  const hits = scored.filter(hit => hit.points >= least).sort((first, second) => second.points - first.points);
  const lines = hits.slice(0, MOST_HITS).map(({ entry }) =>
    Object.assign(document.createElement("a"), { href: `#${entry.id}`, textContent: entry.dataset.title }));
  if (!hits.length) lines.push(isVerdict(phrase) ? "No claim has this verdict" : "No matches");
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
box.parentElement.addEventListener("focusout", event => {
  if (event.relatedTarget && !box.parentElement.contains(event.relatedTarget)) hitList.replaceChildren();
});
box.addEventListener("input", search);
box.addEventListener("keydown", event => {
  if (event.key === "Enter") hitList.querySelector("a")?.click();
});
document.addEventListener("click", event => {
  const link = event.target.closest("a[href^='#']");
  if (link && link.hash !== location.hash) keepPlace();
  if (link) unfold(link.hash);
  if (event.target !== box) hitList.replaceChildren();
});
addEventListener("hashchange", () => (history.state ? returnToPlace() : unfold(location.hash)));
addEventListener("beforeprint", () => {
  const folded = entries.filter(entry => !entry.open && !entry.dataset.value);
  folded.forEach(entry => (entry.open = true));
  addEventListener("afterprint", () => folded.forEach(entry => (entry.open = false)), { once: true });
});
unfold(location.hash);
