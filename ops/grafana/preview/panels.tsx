// The contents of stat and time series panels. Grafana's panel plugins are not published on npm, so these two connect
// a panel's options to the published components.

import {
  applyNullInsertThreshold,
  dateTime,
  FieldColorModeId,
  getDisplayValueAlignmentFactors,
  getFieldDisplayValues,
  type ReduceDataOptions,
  VizOrientation,
} from "@grafana/data";
import { LegendDisplayMode, type VizLegendOptions, type VizTextDisplayOptions } from "@grafana/schema";
import {
  BigValue,
  BigValueColorMode,
  BigValueGraphMode,
  type BigValueJustifyMode,
  BigValueTextMode,
  TimeSeries,
  useTheme2,
  VizRepeater,
} from "@grafana/ui";

import { fieldConfigOf, framesOf, replaceVariables } from "./frames";
import type { Dashboard, Panel } from "./types";

interface Props {
  dashboard: Dashboard;
  panel: Panel;
  width: number;
  height: number;
}

interface StatOptions {
  reduceOptions?: ReduceDataOptions;
  orientation?: VizOrientation;
  colorMode?: BigValueColorMode;
  graphMode?: BigValueGraphMode;
  justifyMode?: BigValueJustifyMode;
  textMode?: BigValueTextMode;
  text?: VizTextDisplayOptions;
  wideLayout?: boolean;
}

function timeRangeOf({ start, end }: Dashboard) {
  const raw = { from: dateTime(1000 * start), to: dateTime(1000 * end) };
  return { ...raw, raw };
}

export function Stat({ dashboard, panel, width, height }: Props) {
  const theme = useTheme2();
  const options: StatOptions = panel.options ?? {};
  const { graphMode = BigValueGraphMode.Area, textMode = BigValueTextMode.Auto } = options;
  const fieldConfig = fieldConfigOf(panel, { color: { mode: FieldColorModeId.Thresholds } });
  const values = getFieldDisplayValues({
    data: framesOf(panel.series, dashboard.step, fieldConfig, theme),
    reduceOptions: { calcs: ["lastNotNull"], ...options.reduceOptions },
    sparkline: graphMode !== BigValueGraphMode.None,
    fieldConfig,
    replaceVariables,
    theme,
  });
  const needsName = textMode === BigValueTextMode.Auto && (fieldConfig.defaults.displayName || !panel.title);
  return (
    <VizRepeater
      {...{ width, height }}
      source={panel}
      renderCounter={0}
      autoGrid
      itemSpacing={3}
      orientation={options.orientation ?? VizOrientation.Auto}
      getValues={() => values}
      getAlignmentFactors={getDisplayValueAlignmentFactors}
      renderValue={({ value, width, height, count, alignmentFactors }) => (
        <div data-tile={value.display.color} style={{ width, height }}>
          <BigValue
            {...{ width, height, count, alignmentFactors, graphMode, theme }}
            value={value.display}
            sparkline={value.sparkline && { ...value.sparkline, timeRange: timeRangeOf(dashboard) }}
            colorMode={options.colorMode ?? BigValueColorMode.Value}
            justifyMode={options.justifyMode}
            textMode={needsName ? BigValueTextMode.ValueAndName : textMode}
            text={options.text}
            disableWideLayout={options.wideLayout === false}
          />
        </div>
      )}
    />
  );
}

export function Graph({ dashboard, panel, width, height }: Props) {
  const theme = useTheme2();
  const { legend }: { legend?: Partial<VizLegendOptions> } = panel.options ?? {};
  const fieldConfig = fieldConfigOf(panel, {
    color: { mode: FieldColorModeId.PaletteClassic },
    custom: { lineWidth: 1, fillOpacity: 0, pointSize: 5 },
  });
  // TimeSeries would find the gaps of only the first series, and draw the others as if they had none.
  const frames = framesOf(panel.series, dashboard.step, fieldConfig, theme).map((frame) =>
    applyNullInsertThreshold({ frame }),
  );
  if (!frames.length) {
    const font = { fontSize: theme.typography.h4.fontSize, color: theme.colors.text.secondary };
    return (
      <div style={{ width, height, display: "grid", placeItems: "center", ...font }}>
        {fieldConfig.defaults.noValue ?? "No data"}
      </div>
    );
  }
  // NaN and infinite values are gaps.
  for (const { fields } of frames) {
    fields[1].values = fields[1].values.map((value: number) => (Number.isFinite(value) ? value : null));
  }
  return (
    <div data-graph>
      <TimeSeries
        {...{ frames, width, height }}
        timeRange={timeRangeOf(dashboard)}
        timeZone="browser"
        legend={{ showLegend: true, displayMode: LegendDisplayMode.List, placement: "bottom", calcs: [], ...legend }}
      />
    </div>
  );
}
