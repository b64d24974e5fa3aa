import { Health } from "@api/control/v1/control_pb";
import { ActionIcon, Kbd, Modal, Tooltip, useComputedColorScheme, useMantineColorScheme } from "@mantine/core";
import { useWindowEvent } from "@mantine/hooks";
import { Spotlight, spotlight } from "@mantine/spotlight";
import {
  Activity,
  Archive,
  Compass,
  Database,
  FileCog,
  Gauge,
  GitCompare,
  Keyboard,
  LifeBuoy,
  LogOut,
  type LucideIcon,
  Moon,
  Network,
  ScrollText,
  Search as SearchIcon,
  Split,
  Sun,
  Table2,
  Timer,
  Undo2,
  Unplug,
  UserRound,
} from "lucide-react";
import { Component, type ReactNode, useEffect, useMemo, useRef, useState } from "react";
import { hasToken, setToken } from "./api";
import { useClusterMap } from "./cluster";
import { clock, includes } from "./format";
import icon from "./icon.svg";
import { ActivityPage } from "./pages/Activity";
import { Audit } from "./pages/Audit";
import { Backups } from "./pages/Backups";
import { ClusterFile } from "./pages/ClusterFile";
import { Databases } from "./pages/Databases";
import { Overview } from "./pages/Overview";
import { Queries } from "./pages/Queries";
import { Recoveries } from "./pages/Recoveries";
import { Rehearsals } from "./pages/Rehearsals";
import { Schema } from "./pages/Schema";
import { Topology } from "./pages/Topology";
import { Undo } from "./pages/Undo";
import { Users } from "./pages/Users";
import { Workflows } from "./pages/Workflows";
import { go, href, usePath } from "./route";
import { useSession } from "./session";
import { Empty, Notice } from "./ui/basics";

/** The sections of the console. A page gets the rest of the path. "g" and then key opens it. */
const sections = [
  { path: "", key: "o", label: "Overview", icon: Gauge, page: Overview },
  { path: "topology", key: "t", label: "Topology", icon: Network, page: Topology },
  { path: "cluster-file", key: "c", label: "Cluster file", icon: FileCog, page: ClusterFile },
  { path: "activity", key: "l", label: "Activity", icon: Timer, page: ActivityPage },
  { path: "queries", key: "q", label: "Queries", icon: Activity, page: Queries },
  { path: "recoveries", key: "r", label: "Recoveries", icon: LifeBuoy, page: Recoveries },
  { path: "workflows", key: "w", label: "Workflows", icon: Split, page: Workflows },
  { path: "rehearsals", key: "h", label: "Rehearsals", icon: GitCompare, page: Rehearsals },
  { path: "databases", key: "d", label: "Databases", icon: Database, page: Databases },
  { path: "schema", key: "s", label: "Schema", icon: Table2, page: Schema },
  { path: "undo", key: "z", label: "Undo", icon: Undo2, page: Undo },
  { path: "backups", key: "b", label: "Backups", icon: Archive, page: Backups },
  { path: "users", key: "u", label: "Users", icon: UserRound, page: Users },
  { path: "audit", key: "a", label: "Audit log", icon: ScrollText, page: Audit },
];

/** lostSince is the time of the control node's last answer, if it no longer answers. */
export function Shell({ lostSince }: { lostSince?: number }) {
  const path = usePath();
  const address = href(...path);
  const section = sections.find((s) => s.path === (path[0] ?? ""));
  const [help, setHelp] = useState(false);
  const main = useRef<HTMLElement>(null);
  useShortcuts(() => setHelp(true));
  useEffect(() => {
    scrollTo(0, 0);
    main.current?.focus({ preventScroll: true });
  }, [address]);

  return (
    <div className="shell">
      <Sidebar current={section?.path} showHelp={() => setHelp(true)} />
      <main ref={main} tabIndex={-1} data-stale={lostSince !== undefined || undefined}>
        {lostSince !== undefined && (
          <div className="banner" role="alert">
            <Unplug size={16} />
            <b>Disconnected from the control node.</b> This is the state of {clock(lostSince)}. The console keeps
            trying.
          </div>
        )}
        <Boundary key={address}>
          {section ? (
            <section.page path={path.slice(1)} />
          ) : (
            <Empty icon={Compass} title="There is no such page">
              <a href={href()}>Go to the overview</a>
            </Empty>
          )}
        </Boundary>
      </main>
      <Search />
      <Modal opened={help} onClose={() => setHelp(false)} title="Keyboard shortcuts">
        <dl className="shortcuts">
          {[
            ["Ctrl K", "Go to a page, shard or tablet"],
            ["/", "Filter the current list"],
            ["j k", "Next and previous row; Enter opens it"],
            ...sections.map((s) => [`g ${s.key}`, s.label]),
          ].map(([keys, label]) => (
            <div key={keys}>
              <dt>{label}</dt>
              <dd>
                {keys.split(" ").map((key) => (
                  <Kbd key={key}>{key}</Kbd>
                ))}
              </dd>
            </div>
          ))}
        </dl>
      </Modal>
    </div>
  );
}

function Sidebar({ current, showHelp }: { current?: string; showHelp: () => void }) {
  const { session } = useSession();
  const { setColorScheme } = useMantineColorScheme({ keepTransitions: true });
  const dark = useComputedColorScheme() === "dark";
  const shards = useClusterMap().data?.keyspaces.flatMap((k) => k.shards) ?? [];
  const down = shards.filter((s) => s.health === Health.DOWN).length;
  const button = (label: string, Icon: LucideIcon, onClick: () => void) => (
    <Tooltip label={label}>
      <ActionIcon variant="subtle" color="gray" aria-label={label} onClick={onClick}>
        <Icon size={16} />
      </ActionIcon>
    </Tooltip>
  );
  return (
    <aside className="sidebar">
      <a className="brand" href={href()}>
        <img src={icon} alt="" width={26} height={26} /> Pelorus
      </a>
      <button className="search" onClick={spotlight.open}>
        <SearchIcon size={14} /> Go to… <kbd>Ctrl K</kbd>
      </button>
      <nav aria-label="Sections">
        {sections.map((s) => (
          <a key={s.path} href={href(s.path)} aria-current={s.path === current ? "page" : undefined}>
            <s.icon size={16} /> {s.label}
            {s.path === "topology" && down > 0 && <span className="alarm">{down} down</span>}
          </a>
        ))}
      </nav>
      <footer>
        <div className="identity">
          <b>{session.name || "No authentication"}</b> <span>{session.role}</span>
        </div>
        <div className="small">{[session.node, session.release].filter(Boolean).join(" · ")}</div>
        <div className="row">
          {button(dark ? "Light mode" : "Dark mode", dark ? Sun : Moon, () => setColorScheme(dark ? "light" : "dark"))}
          {button("Keyboard shortcuts", Keyboard, showHelp)}
          {hasToken() &&
            button("Sign out", LogOut, () => {
              setToken(null);
              location.reload();
            })}
        </div>
      </footer>
    </aside>
  );
}

function Search() {
  const [query, setQuery] = useState("");
  const map = useClusterMap().data;
  const actions = useMemo(() => {
    const found: { id: string; label: string; description?: string; onClick: () => void }[] = [];
    const add = (label: string, description: string | undefined, link: string) => {
      if (found.length < 10 && includes(label, query)) {
        found.push({ id: label + link, label, description, onClick: () => go(link) });
      }
    };
    for (const s of sections) add(s.label, undefined, href(s.path));
    for (const k of query ? (map?.keyspaces ?? []) : []) {
      add(k.name, "Schema of the keyspace", href("schema", k.name));
      for (const s of k.shards) {
        add(`${k.name}/${s.name}`, "Shard", href("topology", k.name, s.name));
        for (const t of s.tablets) add(t.alias, `Tablet of ${k.name}/${s.name}`, href("topology", k.name, s.name));
      }
    }
    return found;
  }, [map, query]);
  return (
    <Spotlight
      actions={actions}
      filter={(_, all) => all}
      query={query}
      onQueryChange={setQuery}
      lockScroll={false}
      tagsToIgnore={[]}
      nothingFound="No page, keyspace, shard or tablet has this name"
      searchProps={{ leftSection: <SearchIcon size={18} />, placeholder: "Page, keyspace, shard or tablet" }}
    />
  );
}

function useShortcuts(showHelp: () => void) {
  const previous = useRef("");
  useWindowEvent("keydown", (event) => {
    const typing = (event.target as Element).closest("input:not([type=radio]), textarea, select, [role=dialog]");
    if (typing || event.ctrlKey || event.metaKey || event.altKey) return;
    const section = previous.current === "g" && sections.find((s) => s.key === event.key);
    previous.current = event.key;
    if (section) {
      go(href(section.path));
    } else if (event.key === "?") {
      showHelp();
    } else if (event.key === "/") {
      event.preventDefault();
      document.querySelector<HTMLElement>("[type=search]")?.focus();
    } else if (event.key === "j" || event.key === "k") {
      const rows = [...document.querySelectorAll<HTMLElement>("a[data-row]")];
      rows[rows.indexOf(document.activeElement as HTMLElement) + (event.key === "j" ? 1 : -1)]?.focus();
    }
  });
}

/** Keeps the navigation usable if a page fails to render. */
class Boundary extends Component<{ children: ReactNode }, { error?: Error }> {
  state: { error?: Error } = {};
  static getDerivedStateFromError = (error: Error) => ({ error });
  render() {
    const { error } = this.state;
    return error ? (
      <Notice tone="bad" title="The console failed to show this page">
        {error.message}. Reload the page, and report a bug if it fails again.
      </Notice>
    ) : (
      this.props.children
    );
  }
}
