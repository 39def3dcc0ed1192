// Completes the output of `tsc`.
import { readFileSync, writeFileSync } from "node:fs";

// Node loads the CommonJS build for both `require` and `import`, so a process has one copy of each class.
// Bundlers take the ES modules through the `module` condition.
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');

/** Returns a script that runs a module of the CommonJS build, and contains the modules that it requires. */
function link(entry) {
  // The loop also visits the names that it adds.
  const names = new Set([entry]);
  const definitions = [];
  for (const name of names) {
    if (name.startsWith("node:")) {
      // Not every runtime gives `require` to a worker that starts from text.
      definitions.push(`loaded["${name}"] = (await import("${name}")).default;`);
      continue;
    }
    const text = readFileSync(`dist/cjs/${name}`, "utf8");
    for (const [, required] of text.matchAll(/\brequire\("(.+?)"\)/g)) names.add(required);
    definitions.push(`modules["${name}"] = (exports, require) => {\n${text}};`);
  }
  return `(async () => {
const modules = {};
const loaded = {};
${definitions.join("\n")}
function load(name) {
  if (!loaded[name]) {
    loaded[name] = {};
    modules[name](loaded[name], load);
  }
  return loaded[name];
}
load("${entry}");
})();`;
}

const program = JSON.stringify(link("./standby-thread.js"));
writeFileSync("dist/standby-program.js", `export const PROGRAM = ${program};\n`);
writeFileSync("dist/cjs/standby-program.js", `exports.PROGRAM = ${program};\n`);
