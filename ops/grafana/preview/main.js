// Opens page.tsx in a headless browser and takes a screenshot. ops/panels/preview.py runs this:
//
//   node main.js BROWSER OUT.png < dashboard with query results > visible text of each panel
//
// The browser gets all files from this process, and has no use for a network.

import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { fileURLToPath } from "node:url";

import { build } from "esbuild";
import { chromium } from "playwright-core";
import sharp from "sharp";

const HERE = dirname(fileURLToPath(import.meta.url));
const ORIGIN = "http://localhost";
const SCREEN = { width: 1600, height: 900 };
const TIMEOUT_MS = 120_000;

/** The paths at which Grafana's components expect fonts and icons, and the folders that have them. */
const ASSETS = {
  "/public/fonts/inter": "inter-ui/web",
  "/public/build/img/icons/unicons": "@grafana/ui/dist/public/img/icons/unicons",
};

function bundle() {
  return build({
    entryPoints: [join(HERE, "page.tsx")],
    outdir: HERE,
    write: false,
    bundle: true,
    external: ["monaco-editor"], // the query editor, which @grafana/ui loads on demand
    define: { "process.env.NODE_ENV": '"production"', global: "window" },
    logLevel: "error",
  });
}

/** @param {import("playwright-core").Route} route */
function serve(route) {
  const url = route.request().url();
  if (url === `${ORIGIN}/`) return route.fulfill({ contentType: "text/html", body: "<!doctype html><main></main>" });
  const asset = Object.entries(ASSETS).find(([path]) => dirname(url) === ORIGIN + path);
  if (!asset) return route.abort();
  return route.fulfill({ path: join(HERE, "node_modules", asset[1], url.slice(dirname(url).length)) });
}

/**
 * @param {import("playwright-core").Page} page
 * @param {string} dashboard The `Dashboard` of types.ts, as JSON.
 * @param {string} out
 */
async function draw(page, dashboard, out) {
  /** @type {string[]} */
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.message));
  page.on("requestfailed", (request) => errors.push(`cannot load ${request.url()}`));
  page.setDefaultTimeout(TIMEOUT_MS);
  await page.route("**", serve);
  await page.goto(ORIGIN);
  for (const file of (await bundle()).outputFiles) {
    await (file.path.endsWith(".css")
      ? page.addStyleTag({ content: file.text })
      : page.addScriptTag({ content: file.text }));
  }
  const check = () => {
    if (errors.length) throw new Error(errors.join("\n"));
  };
  check();
  await page.evaluate((json) => window.preview.render(json), dashboard);
  check();
  await page.waitForFunction(() => window.preview.isDrawn());
  // This waits until the layout is stable.
  const screenshot = await page.locator("main").screenshot();
  const panels = await page.evaluate(() => window.preview.inspect());
  check();
  // A palette reduces the file to a third.
  await sharp(screenshot).png({ palette: true, dither: 0, effort: 4, compressionLevel: 9 }).toFile(out);
  return panels;
}

async function main() {
  const [executablePath, out] = process.argv.slice(2);
  const dashboard = await text(process.stdin);
  const args = ["--disable-gpu", "--disable-lcd-text", "--font-render-hinting=none"];
  const browser = await chromium.launch({ executablePath, args, timeout: TIMEOUT_MS });
  try {
    const page = await browser.newPage({ viewport: SCREEN, locale: "en-US" });
    console.log(JSON.stringify(await draw(page, dashboard, out)));
  } finally {
    await browser.close();
  }
}

main().catch((/** @type {Error} */ error) => {
  console.error(error.message);
  process.exitCode = 1;
});
