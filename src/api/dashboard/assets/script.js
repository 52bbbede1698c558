// Updates an open page. Without this script, all pages and forms work too.
"use strict";

(() => {
  const refreshMs = Number(document.body.dataset.refresh || 0);
  const timeLimitMs = 10_000;
  // Interval while the page still waits for data of other peers.
  const pendingMs = 300;
  // Headers with which the peer tells apart what the reader does and what a page does by itself.
  const automatic = { "evenkeel-refresh": "1" };
  let running = null;
  let timer = 0;
  let isUsed = false;

  // Times are in UTC until this shows them in the reader's zone.
  const styles = {
    full: { dateStyle: "medium", timeStyle: "medium" },
    clock: { hour: "numeric", minute: "2-digit" },
    date: { month: "short", day: "numeric" },
  };
  const formats = {};
  for (const [name, style] of Object.entries(styles)) {
    formats[name] = new Intl.DateTimeFormat(undefined, style);
  }
  const showLocalTimes = (root) => {
    for (const time of root.querySelectorAll("time[data-time]")) {
      const at = new Date(time.dateTime);
      time.textContent = formats[time.dataset.time].format(at);
    }
  };

  // Attributes that stay although a newer version of the page does not have them.
  const kept = new Set(["open", "data-live"]);
  const keyOf = (node) => (node.dataset ? node.dataset.key : undefined);
  const isSameKind = (a, b) => a.nodeType === b.nodeType && a.nodeName === b.nodeName && keyOf(a) === keyOf(b);

  // Changes a part of the page into a newer version of it, and keeps the elements: the reader's focus, selection and
  // scroll position stay.
  const patch = (old, wanted) => {
    if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.data !== wanted.data) old.data = wanted.data;
      return;
    }
    for (const { name } of [...old.attributes]) {
      if (!wanted.hasAttribute(name) && !kept.has(name)) old.removeAttribute(name);
    }
    for (const { name, value } of wanted.attributes) {
      if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    }
    const keyed = new Map();
    for (const child of old.children) if (keyOf(child) !== undefined) keyed.set(keyOf(child), child);
    let place = old.firstChild;
    for (const next of [...wanted.childNodes]) {
      const current = keyOf(next) === undefined ? place : keyed.get(keyOf(next));
      if (current && isSameKind(current, next)) {
        if (current === place) place = place.nextSibling;
        else old.insertBefore(current, place);
        patch(current, next);
      } else {
        old.insertBefore(next, place);
      }
    }
    while (place) {
      const next = place.nextSibling;
      place.remove();
      place = next;
    }
  };

  const contact = document.getElementById("contact");
  const showContact = (hasContact) => {
    if (!contact || contact.hidden === hasContact) return;
    contact.hidden = hasContact;
    if (!hasContact) {
      const asOf = document.querySelector("#as-of time");
      document.getElementById("contact-time").textContent = asOf ? asOf.textContent : "";
    }
  };

  // Gets the current version of a page, and replaces the parts that can change.
  const update = async (address, headers) => {
    if (running) running.abort();
    const request = new AbortController();
    running = request;
    const limit = setTimeout(() => request.abort("too slow"), timeLimitMs);
    try {
      const response = await fetch(address, { headers, signal: request.signal });
      // After the end of a session, the peer answers with the login page, and a site with 401 or 403.
      const isLogin = response.redirected && new URL(response.url).pathname === "/ui/login";
      if (isLogin || response.status === 401 || response.status === 403) {
        location.reload();
        return;
      }
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      if (request !== running) return;
      if (response.status >= 500) throw new Error("the peer has no answer");
      showLocalTimes(page);
      const focused = document.activeElement;
      for (const part of document.querySelectorAll("[data-live]")) {
        const newer = page.getElementById(part.id);
        if (newer) patch(part, newer);
      }
      if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
      document.title = page.title;
      showContact(true);
    } catch (error) {
      // Another update has replaced this one.
      if (request === running) showContact(false);
    } finally {
      clearTimeout(limit);
      if (request === running) running = null;
    }
  };

  const schedule = () => {
    clearTimeout(timer);
    const isPending = document.querySelector("[data-pending]");
    if (refreshMs) timer = setTimeout(refresh, isPending ? pendingMs : refreshMs);
  };
  const refresh = async () => {
    if (!document.hidden && !running) {
      const headers = isUsed ? {} : automatic;
      isUsed = false;
      await update(location.href, headers);
    }
    schedule();
  };

  // Shows another filter, order or period without loading the whole page again.
  const show = async (address, isNewEntry) => {
    history[isNewEntry ? "pushState" : "replaceState"](null, "", address);
    await update(address, {});
    schedule();
  };
  const addressOf = (form) => {
    const address = new URL(form.getAttribute("action") || location.pathname, location.href);
    const values = [...new FormData(form)].filter(([, value]) => value !== "");
    address.search = new URLSearchParams(values).toString();
    return address.href;
  };

  // The fields show what the address says, and not what was typed before.
  const resetFilters = () => {
    for (const form of document.querySelectorAll("form[data-filter]")) form.reset();
  };

  // Shows the value of a plot that is nearest to the pointer. It is outside of the parts that updates replace.
  const cursor = document.body.appendChild(Object.assign(document.createElement("div"), { id: "cursor", hidden: true }));
  const cursorText = cursor.appendChild(document.createElement("span"));
  const numbers = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
  const showValue = (event) => {
    const plot = event.target.closest(".plot-area");
    cursor.hidden = !plot || !plot.dataset.points;
    if (cursor.hidden) return;
    const box = plot.getBoundingClientRect();
    const [start, end] = plot.dataset.period.split(",").map(Number);
    const xOf = ([at]) => box.left + ((at - start) / (end - start)) * box.width;
    const distance = (point) => Math.abs(xOf(point) - event.clientX);
    const points = plot.dataset.points.split(" ").map((point) => point.split(",").map(Number));
    const nearest = points.reduce((best, point) => (distance(point) < distance(best) ? point : best));
    const time = formats[end - start > 90_000_000 ? "full" : "clock"].format(nearest[0]);
    cursorText.textContent = `${numbers.format(nearest[1])} ${plot.dataset.unit} at ${time}`;
    cursor.classList.toggle("left", xOf(nearest) > box.left + box.width / 2);
    const place = { left: xOf(nearest) + scrollX, top: box.top + scrollY, height: box.height };
    for (const [name, pixels] of Object.entries(place)) cursor.style[name] = `${pixels}px`;
  };
  for (const kind of ["pointermove", "pointerdown"]) document.addEventListener(kind, showValue);

  document.addEventListener("click", (event) => {
    const link = event.target.closest("a[data-part]");
    const isPlain = event.button === 0 && !event.ctrlKey && !event.metaKey && !event.shiftKey && !event.altKey;
    if (!link || !isPlain) return;
    event.preventDefault();
    show(link.href, true).then(resetFilters);
  });
  document.addEventListener("input", (event) => {
    const form = event.target.closest("form[data-filter]");
    if (form) show(addressOf(form), false);
  });
  document.addEventListener("submit", (event) => {
    if (!event.target.matches("form[data-filter]")) return;
    event.preventDefault();
    show(addressOf(event.target), true);
  });
  addEventListener("popstate", () => update(location.href, {}).then(resetFilters));
  for (const kind of ["pointerdown", "keydown"]) {
    addEventListener(kind, () => { isUsed = true; }, { passive: true });
  }
  // A page from the browser's memory has the id of an action that has already run.
  addEventListener("pageshow", (event) => { if (event.persisted) location.reload(); });
  document.addEventListener("visibilitychange", () => { if (!document.hidden && refreshMs) refresh(); });

  showLocalTimes(document);
  schedule();
})();
