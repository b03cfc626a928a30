// What ops/panels/preview.py and the page exchange.

import type { FieldConfigSource } from "@grafana/data";

/** One series of a query's result. */
export interface Series {
  refId: string;
  /** The legend format with the labels filled in. If it is empty, Grafana derives a name from the labels. */
  name: string;
  labels: Record<string, string>;
  /** Unix times in seconds, and values as Prometheus writes them. */
  points: [number, string][];
}

/** A panel of the dashboard's JSON, with the results of its queries. */
export interface Panel {
  type: "row" | "stat" | "timeseries";
  title: string;
  description?: string;
  transparent?: boolean;
  collapsed?: boolean;
  gridPos: { x: number; y: number; w: number; h: number };
  fieldConfig?: Partial<FieldConfigSource<object>>;
  options?: object;
  series: Series[];
}

export interface Dashboard {
  title: string;
  /** The time range and the distance between its points, in seconds. */
  start: number;
  end: number;
  step: number;
  panels: Panel[];
}

/** See `Panel` in ops/panels/preview.py. */
export interface Inspection {
  title: string;
  text: string;
  tiles: { text: string; color: string }[];
  clipped: string[];
}

declare global {
  interface Window {
    preview: { render(json: string): Promise<void>; isDrawn(): boolean; inspect(): Inspection[] };
  }
}
