// Runs a file of statements, and returns the function to call. `evaluate` runs source in the global scope.
(function (source, evaluate) {
  // Riak's form, a function without a name, is no valid statement. The least indented one becomes `main`.
  function withNamedFunction() {
    try {
      new Function(source);
      return source;
    } catch {
      const unnamed = [...source.matchAll(/(?:^|[;}]|\*\/)[ \t]*function(?=\s*\()/gm)];
      const [outermost] = unnamed.sort((left, right) => left[0].length - right[0].length);
      if (!outermost) return source;

      const end = outermost.index + outermost[0].length;
      return `${source.slice(0, end)} main${source.slice(end)}`;
    }
  }

  function isGlobalFunction(name) {
    try {
      return evaluate(`typeof ${name}`) === "function" && source.includes(evaluate(name));
    } catch {
      // The name is a reserved word, from a comment or a string.
      return false;
    }
  }

  const last = evaluate(withNamedFunction());
  if (evaluate("typeof main") === "function") return evaluate("main");

  // An assignment such as `helpers.f = () => …` also has a function as its value.
  const isAssigned = (value) => !value.name && source.split(String(value))[0].trimEnd().endsWith("=");
  if (typeof last === "function" && !isAssigned(last)) return last;

  const declarations = source.matchAll(/\b(?:function|const|let|var)\s+([\p{ID_Continue}$]+)/gu);
  const names = [...new Set(Array.from(declarations, (match) => match[1]))].filter(isGlobalFunction);
  const wordsOf = (name) => String(evaluate(name)).match(/[\p{ID_Continue}$]+/gu) ?? [];
  const helpers = new Set(names.flatMap((name) => wordsOf(name).filter((word) => word !== name)));
  const roots = names.filter((name) => !helpers.has(name));
  if (roots.length === 1) return evaluate(roots[0]);
  if (names.length) throw new TypeError(`name the function to call \`main\`; the script has ${names.join(", ")}`);
  return last;
})
