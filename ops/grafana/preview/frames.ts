// Turns query results into Grafana's data frames, and applies a panel's field configuration to them.

import {
  applyFieldOverrides,
  createDataFrame,
  type DataFrame,
  FieldConfigOptionsRegistry,
  type FieldConfig,
  type FieldConfigSource,
  fieldMatchers,
  FieldType,
  type GrafanaTheme2,
} from "@grafana/data";
import { ThresholdsMode } from "@grafana/schema";

import type { Panel, Series } from "./types";

/** Grafana applies these to a panel that has none. */
const THRESHOLDS = {
  mode: ThresholdsMode.Absolute,
  steps: [
    { value: -Infinity, color: "green" },
    { value: 80, color: "red" },
  ],
};

/** ops/panels/preview.py has already replaced the variables. */
export const replaceVariables = (text: string) => text;

/** The panel's field configuration, on top of the defaults of its type. */
export function fieldConfigOf(panel: Panel, defaults: FieldConfig<object>): FieldConfigSource<object> {
  const own = panel.fieldConfig?.defaults ?? {};
  const { mode, steps } = own.thresholds ?? THRESHOLDS;
  // JSON has null in place of -Infinity.
  const thresholds = { mode, steps: steps.map((step, i) => (i ? step : { ...step, value: -Infinity })) };
  return {
    defaults: { ...defaults, ...own, thresholds, custom: { ...defaults.custom, ...own.custom } },
    overrides: panel.fieldConfig?.overrides ?? [],
  };
}

export function framesOf(
  series: Series[],
  stepSeconds: number,
  fieldConfig: FieldConfigSource<object>,
  theme: GrafanaTheme2,
): DataFrame[] {
  // This throws for an unknown matcher, which applyFieldOverrides would skip.
  for (const override of fieldConfig.overrides) fieldMatchers.get(override.matcher.id);
  const data = series.map(({ refId, name, labels, points }) =>
    createDataFrame({
      refId,
      fields: [
        {
          name: "Time",
          type: FieldType.time,
          config: { interval: 1000 * stepSeconds }, // a line has a gap where points are further apart
          values: points.map(([time]) => Math.round(1000 * time)),
        },
        {
          name: labels.__name__ ?? "Value",
          type: FieldType.number,
          labels,
          config: { displayNameFromDS: name || undefined },
          values: points.map(([, value]) => Number(value.replace("Inf", "Infinity"))),
        },
      ],
    }),
  );
  const fieldConfigRegistry = registryOf(fieldConfig);
  return applyFieldOverrides({ data, fieldConfig, fieldConfigRegistry, replaceVariables, theme });
}

/** Grafana applies only registered properties, and its registry is not in the npm packages. This one has all in use. */
function registryOf({ defaults: { custom, ...standard }, overrides }: FieldConfigSource<object>) {
  const ids = new Set([
    ...Object.keys(standard),
    ...Object.keys(custom ?? {}).map((name) => `custom.${name}`),
    ...overrides.flatMap((override) => override.properties.map((property) => property.id)),
  ]);
  return new FieldConfigOptionsRegistry(() =>
    [...ids].map((id) => ({
      id,
      name: id,
      path: id.replace(/^custom\./, ""),
      isCustom: id.startsWith("custom."),
      process: (value: unknown) => structuredClone(value),
      shouldApply: (field) => field.type !== FieldType.time,
      editor: () => null,
      override: () => null,
    })),
  );
}
