// Package spec defines the file that describes a cluster, which `pelorus apply` and `pelorus up`
// read and the Kubernetes operator generates. docs/reference/spec.md documents its keys.
package spec

import (
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Values of Spec.Flavor.
const (
	FlavorAuto    = "auto"
	FlavorMySQL   = "mysql"
	FlavorMariaDB = "mariadb"
)

// Values of Spec.Cutover.
const (
	CutoverAutomatic = "automatic"
	CutoverWindow    = "window"
	CutoverApproval  = "approval"
)

// Values of Keyspace.Layout.
const (
	// LayoutIncremental splits the largest shards, or merges the smallest neighbors.
	LayoutIncremental = "incremental"
	// LayoutEven gives all shards the same width, which usually copies every row.
	LayoutEven = "even"
)

// Limits and defaults. Larger values are most likely typos.
const (
	MaxBytes           = 256 << 10
	MaxShards          = 1024
	MaxTabletsPerShard = 20 // including the primary
	MaxGateways        = 1024
	MaxControls        = 9

	DefaultCell         = "zone1"
	DefaultReplicas     = 2
	DefaultRevertWithin = time.Hour
	DefaultRetireAfter  = 24 * time.Hour
	DefaultReplaceAfter = 30 * time.Minute
)

// Spec describes a cluster. The zero value of a field means that its key is omitted.
type Spec struct {
	// Release is the version of Pelorus to run. Without it, each process keeps its own.
	Release string `yaml:"release,omitempty"`
	// Flavor and ServerVersion, a series such as "8.4", select the server. Without them, new
	// tablets get that of the existing ones, or their provider's default.
	Flavor        string `yaml:"flavor,omitempty"`
	ServerVersion string `yaml:"server_version,omitempty"`
	// ServerOptions are lines for each server's option file.
	ServerOptions []string `yaml:"server_options,omitempty"`
	// Cells take the gateways, and the tablets of each shard, in turn. The default is the cells of
	// the providers, or DefaultCell.
	Cells []string `yaml:"cells,omitempty"`
	// Gateways and Controls count processes. Without them, the existing ones stay, and at least
	// one runs.
	Gateways int `yaml:"gateways,omitempty"`
	Controls int `yaml:"controls,omitempty"`
	// PrimaryCells are those of Cells in which the primaries belong. The default is all.
	PrimaryCells []string `yaml:"primary_cells,omitempty"`
	// SpreadPrimaries balances each keyspace's primaries over the primary cells.
	SpreadPrimaries bool    `yaml:"spread_primaries,omitempty"`
	Backups         Backups `yaml:"backups,omitempty"`
	// Cutover says when a reshard switches traffic. The default is CutoverWindow if there is a
	// window, and otherwise CutoverAutomatic.
	Cutover       string `yaml:"cutover,omitempty"`
	CutoverWindow Window `yaml:"cutover_window,omitempty"`
	// RevertWithin is how long the old shards of a reshard stay current after its cutover.
	RevertWithin Duration `yaml:"revert_within,omitempty"`
	// RetireAfter is how long old shards keep running after a cutover, and how long the files of
	// removed tablets are kept.
	RetireAfter Duration `yaml:"retire_after,omitempty"`
	// ReplaceAfter is how long a tablet may be dead before it is replaced.
	ReplaceAfter Duration `yaml:"replace_after,omitempty"`
	// ParallelRestarts is the number of shards that may restart a tablet at once. The default is 1.
	ParallelRestarts int        `yaml:"parallel_restarts,omitempty"`
	Keyspaces        []Keyspace `yaml:"keyspaces,omitempty"`

	// lines maps the path of each parsed key, such as "keyspaces[0].shards", to its line.
	lines map[string]int
}

// Backups locates the backup storage, and schedules the backups of every keyspace.
type Backups struct {
	URL string `yaml:"url,omitempty"`
	// Schedule is a cron expression in UTC. The other fields are those of topov1.BackupSchedule.
	Schedule string   `yaml:"schedule,omitempty"`
	Keep     int      `yaml:"keep,omitempty"`
	KeepFor  Duration `yaml:"keep_for,omitempty"`
	Verify   bool     `yaml:"verify,omitempty"`
}

// Keyspace describes one keyspace.
type Keyspace struct {
	Name   string `yaml:"name"`
	Shards Shards `yaml:"shards"`
	// Layout says how a number of shards becomes key ranges. The default is LayoutIncremental.
	Layout string `yaml:"layout,omitempty"`
	// Replicas and Rdonly count the tablets of each shard besides its primary.
	Replicas *int `yaml:"replicas,omitempty"`
	Rdonly   int  `yaml:"rdonly,omitempty"`
	// Durability is none, semi_sync or cross_cell.
	Durability string `yaml:"durability,omitempty"`
	// TrashPeriod is how long DROP and TRUNCATE can be undone. Without it, the setting stays.
	TrashPeriod Duration `yaml:"trash_period,omitempty"`
	// Restore fills the keyspace from backups. It has no effect once the keyspace exists.
	Restore Restore `yaml:"restore,omitempty"`
	// Schema and VSchema name files that `pelorus up` loads into a new keyspace.
	Schema  string `yaml:"schema,omitempty"`
	VSchema string `yaml:"vschema,omitempty"`
}

// Restore selects the backups from which a keyspace is created.
type Restore struct {
	Keyspace string `yaml:"keyspace,omitempty"`
	// ToTime is in RFC 3339 format. The default is the latest restorable time.
	ToTime string `yaml:"to_time,omitempty"`
	// URL and Cluster select the archive of another cluster.
	URL     string `yaml:"url,omitempty"`
	Cluster string `yaml:"cluster,omitempty"`
	// ServerVersion is the series that wrote the backups, if the cluster has been upgraded since.
	ServerVersion string `yaml:"server_version,omitempty"`
}

// Shards is a list of key ranges, or a number of them.
type Shards struct {
	// Ranges has names such as "-80". For a number, they are those of a new keyspace until the
	// reconciler replaces them with its choice.
	Ranges []string
	// IsCount is true if the file gives only the number.
	IsCount bool
}

// ShardCount returns the value of "shards: n".
func ShardCount(n int) Shards { return Shards{Ranges: EvenShards(n), IsCount: true} }

// MarshalYAML implements yaml.Marshaler.
func (s Shards) MarshalYAML() (any, error) {
	if s.IsCount {
		return len(s.Ranges), nil
	}
	return s.Ranges, nil
}

// EvenShards returns the names of n ranges of nearly equal width, or none if n is out of range.
func EvenShards(n int) []string {
	ranges, _ := vindex.SplitEven(n) // Validate rejects an empty list
	var shards []string
	for _, r := range ranges {
		shards = append(shards, r.Name())
	}
	return shards
}

// Document returns the spec as YAML.
func (s *Spec) Document() string {
	text, err := yaml.Marshal(s)
	if err != nil {
		panic(err) // every field has a plain type
	}
	return string(text)
}

// RevertPeriod returns RevertWithin. Its default never exceeds RetireAfter.
func (s *Spec) RevertPeriod() time.Duration {
	return s.RevertWithin.Or(min(DefaultRevertWithin, s.RetireAfter.Or(DefaultRetireAfter)))
}

// Keyspace returns the keyspace with a name, or nil.
func (s *Spec) Keyspace(name string) *Keyspace {
	i := slices.IndexFunc(s.Keyspaces, func(k Keyspace) bool { return k.Name == name })
	if i < 0 {
		return nil
	}
	return &s.Keyspaces[i]
}

// IsIncremental reports whether the key ranges depend on the shards that the keyspace has.
func (k *Keyspace) IsIncremental() bool { return k.Shards.IsCount && k.Layout != LayoutEven }

// ReplicaCount returns the number of replicas in each shard.
func (k *Keyspace) ReplicaCount() int {
	if k.Replicas == nil {
		return DefaultReplicas
	}
	return *k.Replicas
}

// DurabilityPolicy returns the durability, or DURABILITY_UNSPECIFIED if it is omitted or invalid.
func (k *Keyspace) DurabilityPolicy() topov1.Durability {
	return topov1.Durability(topov1.Durability_value["DURABILITY_"+strings.ToUpper(k.Durability)])
}
