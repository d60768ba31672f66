// `isBuiltIn` says that the callee is a function of `Riak`. No user's code then sees the values, so integers that a
// double would round are kept as raw JSON.
(function (now, isBuiltIn) {
  const INTEGER = /^[+-]?\d+$/;
  const DECIMAL = /^[+-]?(\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?$/i;
  const TIMESTAMP = /^(\d{4}-\d\d-\d\d|\d{4}\/\d\d\/\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?)(?:Z|([+-]\d\d)(?::?(\d\d))?)?)?$/i;
  const WITH_COMMA = /^[+-]?\d[\d.]*,[\d.,]*\d$/;
  const MISSING = /^(NA|N\/A|#N\/A|NaN|null|\\N)$/i;

  const isFound = (value) => value?.not_found?.bucket === undefined;
  const isFilled = (value) => (typeof value === "string" ? value.trim() !== "" : value != null && isFound(value));
  const isText = (value, pattern) => typeof value === "string" && pattern.test(value.trim());

  function parse(json) {
    if (!isBuiltIn || !/(^|[^.\d])\d{16}/.test(json)) return JSON.parse(json);
    return JSON.parse(json, (_, value, { source }) => {
      const isRounded = typeof value === "number" && !Number.isSafeInteger(value) && INTEGER.test(source);
      return isRounded ? JSON.rawJSON(source) : value;
    });
  }

  // Returns the Number or BigInt that a value is or spells, if any.
  function numberOf(value) {
    if (typeof value === "number") return value;
    const digits = typeof value === "string" ? value.trim() : JSON.isRawJSON(value) ? value.rawJSON : "";
    if (INTEGER.test(digits)) return BigInt(digits);
    return DECIMAL.test(digits) ? Number(digits) : undefined;
  }

  // Numbers sort before timestamps, and those before all other values.
  function sortKey(value) {
    const number = numberOf(value);
    if (number !== undefined) return { rank: 0, key: number, value };

    const parts = (typeof value === "string" && TIMESTAMP.exec(value.trim())) || [];
    const [, day, clock = "00:00", offsetHours = "+00", offsetMinutes = "00"] = parts;
    const time = day ? Date.parse(`${day.replaceAll("/", "-")}T${clock}${offsetHours}:${offsetMinutes}`) : NaN;
    if (!Number.isNaN(time)) return { rank: 1, key: time, value };
    return { rank: 2, key: String(Array.isArray(value) ? rounded(value) : value), value };
  }

  const rounded = (value) => (isBuiltIn && typeof value === "object" ? JSON.parse(JSON.stringify(value)) : value);
  const compareKeys = (left, right) => left.rank - right.rank || (left.key > right.key) - (left.key < right.key);

  // Sorts in place, as Riak's functions do.
  function sort(values, keyOf = sortKey, compare = compareKeys) {
    values.map(keyOf).sort(compare).forEach(({ value }, index) => (values[index] = value));
    return values;
  }

  function isEqual(left, right) {
    const isLarge = JSON.isRawJSON(left) || JSON.isRawJSON(right);
    return isLarge ? numberOf(left) == numberOf(right) : rounded(left) == rounded(right);
  }

  function text(object) {
    const data = object.values[0].data;
    if (typeof data !== "string") throw new TypeError("the value is not UTF-8 text");
    return data;
  }

  // A marker such as "NA" is a missing value beside numbers and timestamps, and otherwise text.
  function extreme(values, sign) {
    const unreadable = values.find((value) => isText(value, WITH_COMMA));
    if (unreadable) throw new TypeError(`"${unreadable}" has a comma, so it can't be compared as a number`);

    const keys = values.filter(isFilled).map(sortKey);
    const skipsMarkers = keys.some(({ rank }) => rank < 2);
    let best;
    for (const next of keys.filter(({ value }) => !(skipsMarkers && isText(value, MISSING)))) {
      if (!best || sign * compareKeys(next, best) > 0) best = next;
    }
    return best ? [best.value] : [];
  }

  globalThis.Riak = {
    getClassName: (value) => value?.constructor?.name,
    filterNotFound: (values) => values.filter(isFound),
    mapValues: (object) => [isFound(object) ? object.values[0].data : object],
    mapValuesJson: (object) => [isFound(object) ? parse(text(object)) : object],
    mapByFields(object, _, fields) {
      if (!isFound(object)) return [];
      const document = parse(text(object));
      return Object.entries(fields ?? {}).every(([name, value]) => isEqual(document?.[name], value)) ? [document] : [];
    },
    reduceSum(values) {
      // As in SQL, missing values alone have no sum. A 0 would hide a misspelt field.
      const terms = values.filter((value) => isFilled(value) && !isText(value, MISSING));
      if (terms.length === 0 && values.some(isFound)) return [null];

      let integers = 0n;
      let floats = 0;
      for (const value of terms) {
        const number = numberOf(value);
        if (number === undefined) throw new TypeError(`${JSON.stringify(value)} is not a number`);
        if (typeof number === "bigint" || Number.isSafeInteger(number)) integers += BigInt(number);
        else floats += number;
      }
      return [floats === 0 ? parse(String(integers)) : Number(integers) + floats];
    },
    reduceMin: (values) => extreme(values, -1),
    reduceMax: (values) => extreme(values, 1),
    reduceSort(values, order) {
      const compare = typeof order === "string" ? (0, eval)(`(${order}\n)`) : order;
      if (typeof compare !== "function") return sort(values);
      return sort(values, (value) => ({ key: rounded(value), value }), (left, right) => compare(left.key, right.key));
    },
    reduceNumericSort: (values) => sort(values),
    // Riak returns one value less than the limit, and its clients add one.
    reduceLimit: (values, limit) => values.slice(0, rounded(limit) - 1),
    reduceSlice: (values, [start, end]) => values.slice(rounded(start), rounded(end)),
  };

  // All calls of a job see the same time, on every node.
  const Clock = Date;
  Clock.now = () => now;
  globalThis.Date = Clock.prototype.constructor = new Proxy(Clock, {
    construct: (target, args, derived) => Reflect.construct(target, args.length ? args : [now], derived),
    apply: () => new Clock(now).toString(),
  });
  delete globalThis.performance;

  return function (callee, arg) {
    if (typeof callee !== "function") throw new TypeError("the source is not a function");
    if (isBuiltIn) arg = parse(arg);
    return function (args, time) {
      now = time;
      if (isBuiltIn) args = parse(args);
      return args.length > 1 ? callee(args[0], args[1], arg) : callee(args[0], arg);
    };
  };
})
