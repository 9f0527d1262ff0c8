// Adds local times, copying and live updates. Everything else works without it.
"use strict";
const [content, live, notice] = ["content", "live", "notice"].map((id) => document.getElementById(id));
const [thisYear, otherYear] = [undefined, "numeric"].map((year) => new Intl.DateTimeFormat(undefined, {
  year, month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23", timeZoneName: "short",
}));
// The server sends something every 2 s, and a slow coordinator adds a few.
const SILENCE_MS = 15000;
let source, watchdog, isPaused = false;

function localize(root) {
  for (const time of root.querySelectorAll("time")) {
    const date = new Date(time.dateTime), exact = document.createElement("small");
    exact.textContent = time.dateTime;
    const local = date.getFullYear() === new Date().getFullYear() ? thisYear : otherYear;
    if (!isNaN(date)) time.replaceChildren(local.format(date), " ", exact);
  }
}

// Changes only what differs, so that focus, selection and half-typed searches stay.
function patch(parent, wanted) {
  const fresh = [...wanted.childNodes];
  fresh.forEach((node, at) => {
    const old = parent.childNodes[at];
    if (!old) parent.append(node);
    else if (old.cloneNode().isEqualNode(node.cloneNode())) patch(old, node);
    else old.replaceWith(node);
  });
  while (parent.childNodes.length > fresh.length) parent.lastChild.remove();
}

function warn() {
  notice.textContent = "The connection is lost. What you see may be out of date.";
}

function watch() {
  clearTimeout(watchdog);
  watchdog = setTimeout(() => { warn(); connect(); }, SILENCE_MS);
}

// A hidden tab asks for nothing, and keeps none of the browser's few connections.
function connect() {
  source?.close();
  clearTimeout(watchdog);
  if (isPaused || document.hidden) return;
  const here = location.pathname + location.search;
  source = new EventSource("/live" + here);
  source.onerror = warn;
  source.addEventListener("ended", () => location.assign("/sign-in?ended=yes&next=" + encodeURIComponent(here)));
  source.onmessage = ({ data }) => {
    notice.textContent = "";
    watch();
    if (!data) return;
    const { body } = new DOMParser().parseFromString(data, "text/html");
    localize(body);
    patch(content, body);
  };
  watch();
}

document.addEventListener("click", async ({ target }) => {
  if (!target.matches(".copy")) return;
  let said = "Copied.";
  try {
    await navigator.clipboard.writeText(target.dataset.copy);
  } catch {
    // Browsers offer the clipboard only over HTTPS and on loopback.
    getSelection().selectAllChildren(target.previousElementSibling);
    if (!document.execCommand("copy")) said = "It is selected: copy it with the keyboard.";
  }
  notice.textContent = said;
  setTimeout(() => { if (notice.textContent === said) notice.textContent = ""; }, 2000);
});

document.documentElement.classList.add("script");
localize(content);
if (live) {
  live.hidden = false;
  live.onclick = () => {
    isPaused = live.classList.toggle("paused");
    live.textContent = isPaused ? "Resume updates" : "Pause updates";
    connect();
  };
  document.addEventListener("visibilitychange", connect);
  connect();
}
