// Prints the public interface of the built Node client in the given folder, for interface.py.
//
// A function has a line for each number of arguments that it accepts, and a union for each alternative. A new optional
// parameter or alternative therefore only adds a line. Parameter names are omitted, because no caller depends on them.
const path = require("node:path");
const ts = require("typescript");

const folder = process.argv[2];
const index = path.join(folder, "index.d.ts");
const program = ts.createProgram([index], { noLib: true, types: [] });
const checker = program.getTypeChecker();
const printer = ts.createPrinter({ removeComments: true });

/** A node's text on one line, without the names of the modules that its types come from. */
function text(node) {
  const printed = printer.printNode(ts.EmitHint.Unspecified, node, node.getSourceFile());
  return printed.replace(/\s+/g, " ").replace(/(import\("[^"]*"\)|\b[a-z]\w*)\.(?=[A-Z])/g, "");
}

function printCalls(name, { parameters, type }) {
  const types = parameters.map((each) => (each.dotDotDotToken ? "..." : "") + text(each.type));
  const required = parameters.filter((each) => !each.questionToken && !each.dotDotDotToken).length;
  for (let count = required; count <= types.length; count++) {
    console.log(`${name}(${types.slice(0, count).join(", ")})${type ? `: ${text(type)}` : ""}`);
  }
}

function printMembers(owner, members) {
  for (const member of members) {
    const flags = ts.getCombinedModifierFlags(member);
    if (flags & ts.ModifierFlags.Private || (member.name && ts.isPrivateIdentifier(member.name))) continue;
    const name = `${owner}.${member.name ? text(member.name) : "constructor"}${member.questionToken ? "?" : ""}`;
    print(flags & ts.ModifierFlags.Static ? `static ${name}` : name, member);
  }
}

function print(name, node) {
  if (node.members) {
    for (const base of (node.heritageClauses ?? []).flatMap((clause) => clause.types)) {
      console.log(`${name} is a ${text(base)}`);
    }
    printMembers(name, node.members);
  } else if (node.parameters && !ts.isGetAccessor(node)) {
    printCalls(name, node);
  } else if (node.initializer) {
    console.log(`${name} = ${text(node.initializer)}`);
  } else if (ts.isTypeLiteralNode(node.type) || ts.isFunctionTypeNode(node.type)) {
    print(name, node.type);
  } else {
    for (const each of ts.isUnionTypeNode(node.type) ? node.type.types : [node.type]) {
      console.log(`${name}: ${text(each)}`);
    }
  }
}

for (const exported of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(index)))) {
  const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
  console.log(exported.name);
  for (const declaration of symbol.declarations) print(exported.name, declaration);
}
for (const name of Object.keys(require(folder))) console.log(`${name} exists at run time`);
