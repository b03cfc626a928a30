import tseslint from "typescript-eslint";

export default tseslint.config({
  files: ["main.js", "*.ts", "*.tsx"],
  extends: [tseslint.configs.recommendedTypeChecked],
  languageOptions: { parserOptions: { projectService: true } },
});
