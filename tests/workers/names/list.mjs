// Prints the exports of a TypeScript declaration file, and the members of the exported types.

import console from "node:console";
import { createRequire } from "node:module";
import process from "node:process";
import { URL } from "node:url";

const ts = createRequire(new URL("../../../clients/typescript/", import.meta.url))("typescript");
const file = process.argv[2];
const program = ts.createProgram([file], { module: ts.ModuleKind.NodeNext, lib: ["lib.es5.d.ts"], types: [] });
const checker = program.getTypeChecker();

for (const exported of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(file)))) {
  console.log(exported.name);
  if (!exported.declarations.some(ts.isTypeOnlyExportDeclaration)) console.log(`${exported.name} is a value`);
  for (const member of checker.getDeclaredTypeOfSymbol(exported).getProperties()) {
    if (!/^(#|__)/.test(member.name)) console.log(`${exported.name}.${member.name}`);
  }
}
