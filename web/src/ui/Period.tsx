// The period of the query history that a page shows. It is part of the address.
import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import { NativeSelect, TextInput } from "@mantine/core";
import { minutes } from "../cluster";
import { dateTime } from "../format";
import { useParam } from "../route";

const periods = [
  { value: "5", label: "Last 5 minutes" },
  { value: "15", label: "Last 15 minutes" },
  { value: "60", label: "Last hour" },
  { value: "360", label: "Last 6 hours" },
  { value: "1440", label: "Last 24 hours" },
  { value: "10080", label: "Last 7 days" },
  { value: "custom", label: "Other period" },
  { value: "start", label: "Since the gateways started" },
];

/** Formats Unix seconds for an input of type datetime-local. */
const localInput = (s: number) => dateTime(s).slice(0, 16).replace(" ", "T");

const timestamp = (input: string) => (Number.isNaN(Date.parse(input)) ? undefined : timestampFromDate(new Date(input)));

/**
 * Returns the fields of a ListDigests request, the parameters that keep the period in a link, the milliseconds
 * between polls, and the control that changes the period.
 */
export function usePeriod(fallback: string) {
  const [chosen, setPeriod] = useParam("period", fallback);
  const [since, setSince] = useParam("since");
  const [until, setUntil] = useParam("until");
  const period = periods.some((p) => p.value === chosen) ? chosen : fallback;
  const isCustom = period === "custom";

  let request = {};
  // Without a start, a custom period is the day before its end.
  if (isCustom && timestamp(since)) request = { since: timestamp(since), until: timestamp(until) };
  else if (isCustom) request = { window: minutes(1440), until: timestamp(until) };
  else if (period !== "start") request = { window: minutes(Number(period)) };

  const choose = (value: string) => {
    setSince(value === "custom" ? localInput(Date.now() / 1000 - 3600) : "");
    setUntil(value === "custom" ? localInput(Date.now() / 1000 + 60) : "");
    setPeriod(value);
  };
  const input = (label: string, value: string, set: (value: string) => void) => (
    <label className="row">
      <span className="dim">{label}</span>
      <TextInput type="datetime-local" value={value} onChange={(e) => set(e.currentTarget.value)} />
    </label>
  );
  const params: Record<string, string> = isCustom ? { period, since, until } : { period };
  return {
    request,
    params,
    // A long period takes the control node more work, and changes little.
    every: isCustom || Number(period) > 60 ? 60_000 : 5000,
    picker: (
      <>
        <NativeSelect
          aria-label="Period"
          data={periods}
          value={period}
          onChange={(e) => choose(e.currentTarget.value)}
        />
        {isCustom && (
          <div className="row">
            {input("From", since, setSince)}
            {input("To", until, setUntil)}
          </div>
        )}
      </>
    ),
  };
}
