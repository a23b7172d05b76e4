// The broker's client ID patterns and networks.

/** `*` matches any text. With `user`, `%u` matches that name. */
export function matchesPattern(pattern: string, text: string, user?: string) {
  const [first = "", ...rest] = pattern.split("*").map((part) => (user ? part.split("%u").join(user) : part));
  const last = rest.pop();
  if (last === undefined) return text === first;
  if (!text.startsWith(first)) return false;
  let position = first.length;
  for (const part of rest) {
    const found = text.indexOf(part, position);
    if (found < 0) return false;
    position = found + part.length;
  }
  return text.slice(position).endsWith(last);
}

/** The 128 binary digits of a valid address. An IPv4 address is mapped to IPv6. */
function bitsOf(address: string) {
  const { hostname } = new URL(`http://[${address.includes(":") ? "" : "::ffff:"}${address}]`);
  const [head = [], tail = []] = hostname
    .slice(1, -1)
    .split("::")
    .map((half) => half.split(":").filter(Boolean));
  const groups = [...head, ...Array<string>(8 - head.length - tail.length).fill("0"), ...tail];
  return groups.map((group) => parseInt(group, 16).toString(2).padStart(16, "0")).join("");
}

/** `network` is an address with an optional prefix length. */
export function isInNetwork(network: string, address: string) {
  const [base = "", length] = network.split("/");
  const prefix = length === undefined ? 128 : Number(length) + (base.includes(":") ? 0 : 96);
  return bitsOf(address).startsWith(bitsOf(base).slice(0, prefix));
}
