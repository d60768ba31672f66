// Access control: the security mode, users and groups, and the grants, sources and access keys of one of them.

import { command, commandList, commandPanel, emptyState } from "./commands.js";
import { h } from "./dom.js";
import { duration, timestamp } from "./format.js";
import { commandLine, placeholder } from "./shell.js";
import { href } from "./url.js";
import { SLOW_MS } from "./visit.js";
import { facts, heading, link, loaded, panel, sign, state, table, text } from "./widgets.js";

/** @import { Suggestion } from "./commands.js" */
/** @import { Visit } from "./visit.js" */

/** @type {Record<string, { level: Level, words: string, change: Suggestion }>} */
const MODES = {
  off: {
    level: "warn",
    words: "Security is off. Anyone who reaches a listener may do everything.",
    change: ["Enable it, in permissive mode", commandLine("rondel security enable")],
  },
  open: {
    level: "warn",
    words: "Security is permissive. Requests without a grant are recorded, and still served.",
    change: ["Enforce it", commandLine("rondel security close")],
  },
  closed: {
    level: "good",
    words: "Security is enforced. Requests without a grant are refused.",
    change: ["Turn it off", commandLine("rondel security disable")],
  },
};
/** The roles that exist without being added, and whom they stand for. */
const BUILT_IN_ROLES = new Map([
  ["all", "every user"],
  ["guest", "every client"],
]);

/** @param {Visit} visit */
export function usersPage(visit) {
  const name = visit.params.get("name");
  const resource = visit.load("v1/security/roles", { everyMs: SLOW_MS });
  if (name) {
    return [
      heading(text(name), { trail: [["Users", href("users")]] }),
      loaded(resource, ({ roles }) => {
        const role = Object.hasOwn(roles, name) ? roles[name] : undefined;
        return role ? roleDetails(visit, name, role) : h("p", "There is no user or group with this name.");
      }),
    ];
  }

  return [
    heading("Users"),
    loaded(resource, roles => [
      loaded(visit.load("v1/security", { everyMs: SLOW_MS }), securityMode),
      panel("Users and groups", roleTable(roles)),
      commandPanel([
        ["Add a user", commandLine("rondel security add-user", [placeholder("USER")], { "password-stdin": true })],
        ["Add a group", commandLine("rondel security add-group", [placeholder("GROUP")])],
        ["List the permissions", commandLine("rondel security permissions")],
      ]),
    ]),
  ];
}

/** @param {Security} security */
function securityMode({ security, node, would_refuse: ungranted = [] }) {
  const { level, words, change } = MODES[security] ?? {
    level: "warn",
    words: `Security is ${security}.`,
    change: null,
  };
  const rows = ungranted.map(each => [
    text(each.user ?? "guest"),
    text(each.from ?? "–"),
    text(each.permission),
    text(each.on),
    `${duration(each.last_ms)} ago`,
  ]);

  return [
    panel("Security mode", h("p", sign(level), words), commandList([change])),
    security === "open" &&
      rows.length > 0 &&
      panel(
        ["Requests that enforcing mode would refuse", ["as seen by ", text(node)]],
        table(["User", "From", "Permission", "On", "#Last"], rows),
      ),
  ];
}

/** @param {Routes["v1/security/roles"]} list */
function roleTable({ roles, without_source: lockedOut = [] }) {
  const rows = Object.entries(roles).map(([name, role]) => [
    [roleLink(name), lockedOut.includes(name) && h("small", state("warn", "no source lets this user log in"))],
    kindOf(name, role),
    groupLinks(role),
    Object.entries(role.grants ?? {}).map(([target, permissions]) =>
      h("div", permissions.join(", "), h("span.quiet", " on "), text(target)),
    ),
  ]);
  return rows.length > 0
    ? table(["Name", "Kind", "Groups", "Own grants"], rows)
    : emptyState("There are no users yet.");
}

/**
 * @param {Visit} visit
 * @param {string} name
 * @param {Role} role
 */
function roleDetails(visit, name, role) {
  const isBuiltIn = BUILT_IN_ROLES.has(name);
  const isUser = !role.is_group && !isBuiltIn;
  const noun = isUser ? "user" : "group";

  const grants = Object.entries(role.grants ?? {}).map(([target, permissions]) => [
    text(target),
    permissions.map(permission => h("div.nowrap", permission)),
    command(commandLine("rondel security revoke", [permissions.join(","), "on", target, "from", name])),
  ]);
  const sources = Object.entries(role.sources ?? {}).map(([network, method]) => [
    text(network),
    text(method),
    command(commandLine("rondel security del-source", [name, network])),
  ]);
  const summary = facts([
    ["Kind", kindOf(name, role)],
    ["Password", isUser && (role.has_password ? "set" : "none")],
    ["Groups", !isBuiltIn && (groupLinks(role) || "none")],
  ]);

  return [
    panel("Role", summary),
    panel(
      ["Grants", "besides those of its groups"],
      grants.length > 0
        ? stackedTable(["On", "Permissions", "Revoke them"], grants)
        : emptyState("No grants of its own."),
    ),
    sources.length > 0 && panel("Sources", stackedTable(["Network", "Authenticates by", "Remove it"], sources)),
    isUser && panel("Access keys", accessKeys(visit, name)),
    commandPanel([
      [
        "Grant a permission",
        commandLine("rondel security grant", [placeholder("PERMISSION"), "on", placeholder("TYPE/BUCKET"), "to", name]),
      ],
      isUser && ["Set the password", commandLine("rondel security alter-user", [name], { "password-stdin": true })],
      isUser && ["Create an access key", commandLine("rondel security add-key", [name])],
      !isBuiltIn && ["Set the groups", commandLine(`rondel security alter-${noun}`, [name, placeholder("groups=A,B")])],
      !isBuiltIn && [`Remove the ${noun}`, commandLine(`rondel security del-${noun}`, [name])],
    ]),
  ];
}

/**
 * @param {Visit} visit
 * @param {string} name
 */
function accessKeys(visit, name) {
  return loaded(visit.load("v1/security/keys", { everyMs: SLOW_MS }), ({ keys }) => {
    const rows = keys
      .filter(({ user }) => user === name)
      .map(key => [
        h("code", text(key.id)),
        timestamp(key.created_s * 1000),
        command(commandLine("rondel security del-key", [key.id])),
      ]);
    return rows.length > 0 ? stackedTable(["Key", "Created", "Delete it"], rows) : emptyState("No access keys.");
  });
}

/**
 * Returns a table whose commands need the whole width of a phone.
 * @param {string[]} columns
 * @param {Child[][]} rows
 */
function stackedTable(columns, rows) {
  return table(columns, rows, { isWide: true });
}

/**
 * @param {string} name
 * @param {Role} role
 */
function kindOf(name, role) {
  return BUILT_IN_ROLES.get(name) ?? (role.is_group ? "group" : "user");
}

/** @param {Role} role */
function groupLinks({ groups = [] }) {
  return groups.length > 0 && groups.map((group, index) => [index > 0 && ", ", roleLink(group)]);
}

/** @param {string} name */
function roleLink(name) {
  return link(href("users", { name }), text(name));
}
