// Keeps a page current, copies commands, and shows the command of a form while it is filled in. Pages work without it.
"use strict";

const POLL_MS = 5000;
let shownAt = performance.now();

async function fetchPage(url) {
  const response = await fetch(url, { signal: AbortSignal.timeout(20000) });
  // A page that says "not found" is an answer; a refusal in plain text is none.
  if (!response.headers.get("content-type")?.startsWith("text/html")) throw new Error(response.statusText);
  return new DOMParser().parseFromString(await response.text(), "text/html");
}

// Makes one node like another by changing only what differs, so that focus, selection and what somebody types all stay.
function morph(old, fresh) {
  if (old.nodeName !== fresh.nodeName || old.dataset?.key !== fresh.dataset?.key) return old.replaceWith(fresh);
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const [had, wanted] = [[...old.childNodes], [...fresh.childNodes]];
  wanted.forEach((child, index) => (had[index] ? morph(had[index], child) : old.append(child)));
  had.slice(wanted.length).forEach((child) => child.remove());
}

// The server says how old the figures were; the rest is counted here, so no two clocks are compared.
function showAge() {
  const seconds = Number(document.body.dataset.age) + Math.floor((performance.now() - shownAt) / 1000);
  const [length, unit] = [[86400, "d"], [3600, "h"], [60, "m"]].find(([length]) => seconds >= 2 * length) ?? [1, "s"];
  const age = document.getElementById("age");
  if (age) age.textContent = Math.floor(seconds / length) + unit;
  document.body.classList.toggle("stale", seconds > Number(document.body.dataset.staleAfter));
  return seconds;
}

async function refresh() {
  try {
    const fresh = await fetchPage(location.href);
    const focused = document.activeElement.getAttribute("href");
    document.title = fresh.title;
    morph(document.body, fresh.body);
    shownAt = performance.now();
    // Its row has moved.
    if (focused && document.activeElement === document.body) document.querySelector(`a[href="${CSS.escape(focused)}"]`)?.focus({ preventScroll: true });
  } catch {
    document.getElementById("offline").hidden = false;
  }
}

if (document.body.dataset.age) {
  let [askedAt, isAsking] = [performance.now(), false];
  setInterval(async () => {
    // A page that came with old figures has made the server fetch new ones.
    const pause = showAge() > 2 * POLL_MS / 1000 ? 1000 : POLL_MS;
    if (document.hidden || isAsking || performance.now() - askedAt < pause) return;
    [askedAt, isAsking] = [performance.now(), true];
    await refresh();
    isAsking = false;
  }, 500);
}

document.addEventListener("click", async ({ target }) => {
  if (!target.matches("[data-copy]")) return;
  const code = target.previousElementSibling;
  try {
    await navigator.clipboard.writeText(code.textContent);
    target.textContent = "Copied";
    setTimeout(() => (target.textContent = "Copy"), 1500);
  } catch {
    getSelection().selectAllChildren(code);
  }
});

let previews = 0;
document.addEventListener("input", async ({ target: { form } }) => {
  if (!form?.matches("[data-preview]")) return;
  const own = ++previews;
  const fresh = await fetchPage(`preview?${new URLSearchParams(new FormData(form))}`);
  const command = fresh.getElementById("preview");
  if (own === previews && command) morph(document.getElementById("preview"), command);
});
