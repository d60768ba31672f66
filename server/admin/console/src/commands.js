// Shows the commands that change what a page displays. The console itself changes nothing.

import { h } from "./dom.js";
import { panel } from "./widgets.js";

/** @import { CommandLine } from "./shell.js" */
/** @typedef {[purpose: string, line: CommandLine] | false | null | undefined} Suggestion */

const COPIED_SHOWN_MS = 1500;

/**
 * Returns a command line with a button that copies it.
 * @param {CommandLine} line
 */
export function command(line) {
  const words = line.map((word, index) => [
    index > 0 && " ",
    typeof word === "string" ? word : h("var", word.placeholder),
  ]);
  return h("div.command", h("code", words), h("button.copy", { type: "button" }, "Copy"));
}

/** @param {Suggestion[]} suggestions */
export function commandList(suggestions) {
  return h(
    "dl.commands",
    suggestions.map(each => each && [h("dt", each[0]), h("dd", command(each[1]))]),
  );
}

/** @param {Suggestion[]} suggestions */
export function commandPanel(suggestions) {
  return panel(["Commands", "the console itself changes nothing"], commandList(suggestions));
}

/**
 * Says that there is nothing to show, and what to run.
 * @param {string} message
 * @param {Suggestion[]} suggestions
 */
export function emptyState(message, ...suggestions) {
  return [h("p.quiet", message), suggestions.length > 0 && commandList(suggestions)];
}

/**
 * Copies the command next to a button. A page without TLS may have no clipboard, so the command is then selected.
 * @param {Element} button
 */
export async function copyCommand(button) {
  const code = button.previousElementSibling;
  if (!code) return;

  try {
    await navigator.clipboard.writeText(code.textContent);
    button.textContent = "Copied";
    setTimeout(() => (button.textContent = "Copy"), COPIED_SHOWN_MS);
  } catch {
    getSelection()?.selectAllChildren(code);
  }
}
