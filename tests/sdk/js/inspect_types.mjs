// Check usage.mts with the TypeScript compiler, and print what the package declares and what it exports at run time.
// test_reference.py prepends the definition of `members`.
import ts from "typescript";

const options = {
  strict: true,
  module: ts.ModuleKind.NodeNext,
  target: ts.ScriptTarget.ES2022,
  skipDefaultLibCheck: true,
};
const program = ts.createProgram(["usage.mts"], options);
const checker = program.getTypeChecker();
const resolve = (symbol) => (symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol);
const listNames = (symbols) => symbols.map(({ name }) => name).sort();

const modules = {};
let declaredMembers;
for (const { moduleSpecifier, importClause } of program
  .getSourceFile("usage.mts")
  .statements.filter(ts.isImportDeclaration)) {
  const symbols = checker.getExportsOfModule(checker.getSymbolAtLocation(moduleSpecifier)).map(resolve);
  modules[moduleSpecifier.text] = {
    names: listNames(symbols),
    values: listNames(symbols.filter(({ flags }) => flags & ts.SymbolFlags.Value)),
    undocumented: listNames(symbols.filter((symbol) => !symbol.getDocumentationComment(checker).length)),
    runtime: importClause.isTypeOnly ? [] : Object.keys(await import(moduleSpecifier.text)),
  };
  declaredMembers ??= symbols
    .find(({ name }) => name === "Client")
    .valueDeclaration.members.filter(({ name }) => name)
    .flatMap(({ name, type }) => type.members?.map((verb) => `${name.text}.${verb.name.text}`) ?? name.text);
}
const errors = ts.formatDiagnostics(ts.getPreEmitDiagnostics(program), ts.createCompilerHost(options));
console.log(JSON.stringify({ errors, modules, members, declaredMembers }));
