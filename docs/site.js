// Turns a Python block and the JavaScript block after it into two tabs. The reader's choice applies to the whole manual.
(() => {
  const LANGUAGES = { python: "Python", js: "TypeScript" };
  const STORAGE_KEY = "rondel-language";

  function show(language) {
    for (const block of document.querySelectorAll("pre[data-language]")) block.hidden = block.dataset.language !== language;
    for (const tab of document.querySelectorAll(".language-tabs button")) tab.setAttribute("aria-pressed", tab.value === language);
  }

  function choose({ target: tab }) {
    // The blocks above change their height, which would move the tab away from the pointer.
    const { top } = tab.getBoundingClientRect();
    show(tab.value);
    scrollBy(0, tab.getBoundingClientRect().top - top);
    localStorage.setItem(STORAGE_KEY, tab.value);
  }

  for (const code of document.querySelectorAll("pre > code.language-python")) {
    const python = code.parentElement;
    const js = python.nextElementSibling;
    if (!js?.matches("pre") || !js.querySelector("code.language-js")) continue;

    python.dataset.language = "python";
    js.dataset.language = "js";
    const tabs = Object.assign(document.createElement("div"), { className: "language-tabs" });
    for (const [value, textContent] of Object.entries(LANGUAGES)) {
      tabs.append(Object.assign(document.createElement("button"), { value, textContent, onclick: choose }));
    }
    python.before(tabs);
  }

  show(localStorage.getItem(STORAGE_KEY) === "js" ? "js" : "python");
})();
