// Shows the sections that relupctl renders, and confirms actions. EventSource cannot send the session's header, so the
// events are read with fetch.

/** @typedef {{ layout?: string[], caller?: string, section?: string, html?: string, offline?: string }} Message */

const SILENCE_MS = 5000;
const RETRY_MS = 1000;
const TITLE_MS = 5000;
const HAS_RISKS = 428;

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const page = element("page");
const dialog = /** @type {HTMLDialogElement} */ (element("dialog"));
const confirmation = /** @type {HTMLButtonElement} */ (element("confirm"));

// Unlike a cookie, this storage belongs to one port.
const authorization = () => ({ Authorization: `Bearer ${localStorage.getItem("session")}` });

let summary = { cluster: "", outage: "" };

function showTitle() {
  const heading = page.querySelector("h1")?.firstChild?.textContent?.trim();
  const isOffline = document.body.classList.contains("stale") && !document.hidden;
  const problem = isOffline ? "Offline" : summary.outage;
  document.title = [problem ? `⚠ ${problem}` : heading, summary.cluster, "relupd"].filter(Boolean).join(" · ");
  element("cluster").textContent = summary.cluster;
}

/** Also runs while the tab is hidden, since its title is then all that can be seen of it. */
async function updateTitle() {
  try {
    const response = await fetch("/title", { headers: authorization(), signal: AbortSignal.timeout(3 * TITLE_MS) });
    summary = await response.json();
  } catch {
    summary = { cluster: summary.cluster, outage: "Offline" };
  }
  showTitle();
  setTimeout(updateTitle, TITLE_MS);
}

/** @param {string} problem Empty while the page is up to date. */
function setConnection(problem) {
  if (element("offline").textContent !== problem) element("offline").textContent = problem;
  element("live").textContent = problem ? "offline" : "live";
  element("live").className = `badge ${problem ? "bad" : "good"}`;
  document.body.classList.toggle("stale", problem !== "");
  showTitle();
}

/**
 * The focus must not stay on a button that has come to stand for another action.
 * @param {Element} one
 * @param {Element} other
 */
function isSame(one, other) {
  return one.tagName === other.tagName && one.getAttribute("data-action") === other.getAttribute("data-action");
}

/**
 * Makes the children of `old` equal those of `fresh`. Unchanged nodes stay, and with them the focus and the selection.
 * @param {Element} old
 * @param {Element | DocumentFragment} fresh
 */
function update(old, fresh) {
  const first = fresh.firstElementChild?.getAttribute("data-key");
  while (first && old.firstElementChild && old.firstElementChild.getAttribute("data-key") !== first) {
    old.firstElementChild.remove();
  }
  const wanted = [...fresh.childNodes];
  wanted.forEach((node, index) => {
    const present = old.childNodes[index];
    if (!present) {
      old.append(node);
    } else if (present instanceof Element && node instanceof Element && isSame(present, node)) {
      for (const name of present.getAttributeNames()) {
        if (!node.hasAttribute(name) && name !== "open") present.removeAttribute(name);
      }
      for (const { name, value } of node.attributes) {
        if (present.getAttribute(name) !== value) present.setAttribute(name, value);
      }
      update(present, node);
    } else if (!present.isEqualNode(node)) {
      present.replaceWith(node);
    }
  });
  while (old.childNodes.length > wanted.length) old.lastChild?.remove();
}

/** @param {Message} message */
function receive({ layout, caller, section, html, offline }) {
  if (layout && page.childElementCount === 0) {
    page.append(...layout.map((id) => Object.assign(document.createElement("section"), { id: `section-${id}` })));
  }
  if (caller) element("caller").textContent = caller;
  if (section) {
    const rendered = Object.assign(document.createElement("template"), { innerHTML: html });
    const target = element(`section-${section}`);
    update(target, rendered.content);
    if (target === page.firstElementChild) setConnection("");
  }
  if (offline) throw new Error(`Lost the connection to the cluster: ${offline}`);
}

/** @param {AbortSignal} left */
async function stream(left) {
  const silent = new AbortController();
  let watchdog = setTimeout(() => silent.abort(), SILENCE_MS);
  const signal = AbortSignal.any([left, silent.signal]);
  const response = await fetch(`/live/${location.hash.slice(1) || "overview"}`, { headers: authorization(), signal });
  if (response.status === 401) {
    throw new Error("This link is used or outdated. Press Enter where relupctl web runs, and open the new link.");
  }
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let unread = "";
  for (let part = await reader?.read(); part && !part.done; part = await reader?.read()) {
    clearTimeout(watchdog);
    watchdog = setTimeout(() => silent.abort(), SILENCE_MS);
    const events = (unread + part.value).split("\n\n");
    unread = events.pop() ?? "";
    for (const event of events) receive(JSON.parse(event.slice("data:".length)));
  }
  throw new TypeError("the stream ended");
}

let current = new AbortController();

async function follow() {
  current.abort();
  current = new AbortController();
  const left = current.signal;
  // A browser allows only six connections to one server, so hidden tabs give up theirs.
  while (!left.aborted && !document.hidden) {
    await stream(left).catch((/** @type {Error} */ error) => {
      const problem = error.name === "Error" ? error.message : "Lost the connection to relupctl web. Is it running?";
      if (!left.aborted) setConnection(problem);
    });
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

async function redeemLink() {
  if (!location.hash.startsWith("#link=")) return;
  const body = location.hash.slice("#link=".length);
  history.replaceState(null, "", "#overview");
  const response = await fetch("/session", { method: "POST", body });
  if (response.ok) localStorage.setItem("session", await response.text());
}

async function navigate() {
  current.abort();
  await redeemLink();
  page.replaceChildren();
  await follow();
}

/**
 * Asks again, about the risks for which an action was refused.
 * @param {Record<string, string | undefined>} action
 * @param {string[]} accepted
 * @param {{ name: string, text: string }[]} risks
 */
function askAbout(action, accepted, risks) {
  element("refusal").textContent = risks.map((risk) => `Risk: ${risk.text}.`).join("\n");
  const onclick = (/** @type {MouseEvent} */ click) => {
    // The second half of a double click is no answer to this question.
    if (click.detail < 2) perform(action, [...accepted, ...risks.map((risk) => risk.name)]);
  };
  Object.assign(confirmation, { textContent: "Continue anyway", disabled: false, onclick });
  element("cancel").focus();
}

/**
 * @param {Record<string, string | undefined>} action
 * @param {string[]} accepted The names of the risks that the operator has agreed to.
 */
async function perform(action, accepted = []) {
  confirmation.disabled = true;
  try {
    const headers = { ...authorization(), "Accepted-Risks": accepted.join(" ") };
    const response = await fetch(`/actions/${action.action}`, { method: "POST", headers, body: action.seen ?? "" });
    const text = await response.text();
    if (response.status === HAS_RISKS) return askAbout(action, accepted, JSON.parse(text));
    if (!response.ok) {
      element("refusal").textContent = text || response.statusText;
      return;
    }
    dialog.close();
    if (text) location.hash = text;
  } catch {
    element("refusal").textContent = "The connection was lost, so the result is unknown.";
  }
}

page.addEventListener("click", ({ target }) => {
  if (!(target instanceof HTMLButtonElement) || document.body.classList.contains("stale")) return;
  // The page keeps changing while the dialog is open.
  const action = { ...target.dataset };
  element("question").textContent = action.question ?? "";
  element("refusal").textContent = "";
  Object.assign(confirmation, { textContent: target.textContent, disabled: false, onclick: () => perform(action) });
  dialog.showModal();
});
element("cancel").addEventListener("click", () => dialog.close());
document.addEventListener("visibilitychange", follow);
window.addEventListener("hashchange", () => {
  page.focus();
  navigate();
});
redeemLink().then(() => Promise.all([updateTitle(), navigate()]));
