// Node loads the CommonJS build for both `require` and `import`, so a process has one copy of each class.
// Bundlers take the ES modules through the `module` condition.
import { writeFileSync } from "node:fs";

writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');
