// The page that main.js opens: a heading, and the panels at their positions in Grafana's grid.

import { createTheme, ThemeContext } from "@grafana/data";
import { GlobalStyles, Icon, PanelChrome, Stack, Text } from "@grafana/ui";
import { flushSync } from "react-dom";
import { createRoot } from "react-dom/client";

import { inspect } from "./inspect";
import { Graph, Stat } from "./panels";
import type { Dashboard, Panel } from "./types";

const COLUMNS = 24;
const ROW_PX = 30;
const MARGIN_PX = 8;
const PADDING_PX = 16;

const theme = createTheme({ colors: { mode: "dark" } });

function boxOf({ x, y, w, h }: Panel["gridPos"]) {
  const column = (window.innerWidth - 2 * PADDING_PX + MARGIN_PX) / COLUMNS;
  const left = Math.round(x * column);
  return {
    left,
    top: y * (ROW_PX + MARGIN_PX),
    width: Math.round((x + w) * column) - left - MARGIN_PX,
    height: h * (ROW_PX + MARGIN_PX) - MARGIN_PX,
  };
}

function Cell({ dashboard, panel }: { dashboard: Dashboard; panel: Panel }) {
  const box = boxOf(panel.gridPos);
  if (panel.type === "row") {
    return (
      <div style={{ position: "absolute", display: "flex", alignItems: "center", gap: MARGIN_PX, ...box }}>
        <Icon name={panel.collapsed ? "angle-right" : "angle-down"} />
        <Text variant="h5">{panel.title}</Text>
      </div>
    );
  }
  const Content = panel.type === "stat" ? Stat : Graph;
  return (
    <div data-panel={panel.title} style={{ position: "absolute", ...box }}>
      <PanelChrome
        title={panel.title}
        description={panel.description}
        width={box.width}
        height={box.height}
        padding={panel.type === "stat" ? "none" : "md"}
        displayMode={panel.transparent ? "transparent" : "default"}
        hoverHeader={!panel.title}
      >
        {(width, height) => <Content {...{ dashboard, panel, width, height }} />}
      </PanelChrome>
    </div>
  );
}

function Page({ dashboard }: { dashboard: Dashboard }) {
  const boxes = dashboard.panels.map((panel) => boxOf(panel.gridPos));
  const height = Math.max(...boxes.map((box) => box.top + box.height));
  return (
    <div style={{ padding: PADDING_PX, background: theme.colors.background.canvas }}>
      <Stack justifyContent="space-between" alignItems="baseline">
        <Text variant="h4">{dashboard.title}</Text>
        <Text variant="bodySmall" color="secondary">
          Preview, drawn with Grafana's components
        </Text>
      </Stack>
      <div style={{ position: "relative", marginTop: PADDING_PX, height }}>
        {dashboard.panels.map((panel, i) => (
          <Cell key={i} {...{ dashboard, panel }} />
        ))}
      </div>
    </div>
  );
}

async function render(json: string) {
  const root = createRoot(document.querySelector("main")!);
  const show = (dashboard?: Dashboard) =>
    flushSync(() =>
      root.render(
        <ThemeContext.Provider value={theme}>
          <GlobalStyles />
          {dashboard && <Page dashboard={dashboard} />}
        </ThemeContext.Provider>,
      ),
    );
  // The components measure their text only once, so the fonts of GlobalStyles must be loaded first.
  show();
  await Promise.all([400, 500].map((weight) => document.fonts.load(`${weight} 14px Inter`)));
  show(JSON.parse(json) as Dashboard);
}

/** Icons are loaded in the background, and a graph is drawn only after its legend has been measured. */
function isDrawn() {
  return !document.querySelector("[data-graph]:not(:has(canvas)), svg:empty");
}

window.preview = { render, isDrawn, inspect };
