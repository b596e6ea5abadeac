/** One token has to have the scopes of all parts of a turn; one that only settles is had unasked. */
export function scopeOf({ memory = [], publish = [] }, projects) {
  if (!memory.length && !publish.length) return null;
  const asked = new Set(projects.map((project) => `agent:${project}:claim`));
  for (const { project } of memory) asked.add(`agent:${project}:memory`);
  for (const { project } of publish) asked.add(`agent:${project}:publish`);
  return [...asked].sort().join(" ");
}
