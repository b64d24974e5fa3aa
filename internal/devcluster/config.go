package devcluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Values of Config.Flavor.
const (
	FlavorAuto    = "auto"
	FlavorMySQL   = "mysql"
	FlavorMariaDB = "mariadb"
)

// Limits for a single machine; larger values are most likely typos. maxFileBytes applies to schema
// and vschema files.
const (
	maxGateways        = 16
	maxControls        = 9
	MaxTabletsPerShard = 20 // including the primary
	maxTablets         = 200
	maxConfigBytes     = 1 << 20
	maxFileBytes       = 16 << 20
	defaultReplicas    = 2
)

// Config defines a local cluster. It is also the format of the file for `pelorus up --config`.
type Config struct {
	// Flavor is auto, mysql or mariadb. auto prefers an installed MySQL server and falls back to
	// MariaDB.
	Flavor string `yaml:"flavor" json:"flavor"`
	// Cells are assigned to the gateways, and to the tablets of each shard, in round-robin order.
	Cells    []string `yaml:"cells" json:"cells"`
	Gateways int      `yaml:"gateways" json:"gateways"`
	Controls int      `yaml:"controls" json:"controls"`
	// ServerOptions are lines for each server's option file, such as "innodb_buffer_pool_size =
	// 1G". They override the defaults. If the slice is nil, an existing cluster keeps its options.
	// A config file always yields a non-nil slice.
	ServerOptions []string `yaml:"server_options" json:"server_options,omitempty"`

	Keyspaces []KeyspaceConfig `yaml:"keyspaces" json:"keyspaces"`
}

// KeyspaceConfig defines one keyspace of a local cluster.
type KeyspaceConfig struct {
	Name string `yaml:"name" json:"name"`
	// Shards are key ranges such as "-80"; "-" or "0" alone is an unsharded keyspace.
	Shards []string `yaml:"shards" json:"shards"`
	// Replicas and Rdonly are the numbers of tablets per shard in addition to the primary. Replicas
	// defaults to 2.
	Replicas *int `yaml:"replicas" json:"replicas,omitempty"`
	Rdonly   int  `yaml:"rdonly" json:"rdonly,omitempty"`
	// Durability is none, semi_sync or cross_cell. If it is empty, the default policy applies.
	Durability string `yaml:"durability" json:"durability,omitempty"`
	// Schema and VSchema are files to apply when the keyspace is created. Paths are relative to the
	// config file.
	Schema  string `yaml:"schema" json:"schema,omitempty"`
	VSchema string `yaml:"vschema" json:"vschema,omitempty"`
}

// ReplicaCount returns the number of replicas per shard.
func (k KeyspaceConfig) ReplicaCount() int {
	if k.Replicas == nil {
		return defaultReplicas
	}
	return *k.Replicas
}

// DefaultConfig returns the cluster that `up` creates without arguments.
func DefaultConfig() Config {
	return Config{
		Flavor: FlavorAuto, Cells: []string{"zone1"}, Gateways: 1, Controls: 1,
		Keyspaces: []KeyspaceConfig{{Name: "commerce", Shards: []string{"-80", "80-"}}},
	}
}

// LoadConfig reads a config file. Omitted keys take their values from DefaultConfig, and unknown
// keys are an error.
func LoadConfig(path string) (Config, error) {
	st, err := os.Stat(path)
	if err != nil {
		return Config{}, fmt.Errorf("read the cluster's configuration: %w", err)
	}
	if st.Size() > maxConfigBytes {
		return Config{}, fmt.Errorf("config file %s has %d bytes, the limit is %d", path, st.Size(), maxConfigBytes)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return Config{}, fmt.Errorf("read the cluster's configuration: %w", err)
	}
	spec, err := parseConfig(b)
	if err != nil {
		return Config{}, fmt.Errorf("%s: %w", path, err)
	}
	// Make the paths absolute: they are saved in the state, and later commands may run in another
	// directory.
	base, err := filepath.Abs(filepath.Dir(path))
	if err != nil {
		return Config{}, fmt.Errorf("find the directory of %s: %w", path, err)
	}
	for i := range spec.Keyspaces {
		k := &spec.Keyspaces[i]
		for _, file := range []*string{&k.Schema, &k.VSchema} {
			if *file != "" && !filepath.IsAbs(*file) {
				*file = filepath.Join(base, *file)
			}
		}
	}
	return spec, nil
}

// parseConfig parses and validates a YAML config.
func parseConfig(b []byte) (Config, error) {
	spec := DefaultConfig()
	keyspaces := spec.Keyspaces
	spec.Keyspaces = nil
	dec := yaml.NewDecoder(bytes.NewReader(b))
	dec.KnownFields(true)
	if err := dec.Decode(&spec); err != nil {
		return Config{}, fmt.Errorf("not a valid configuration: %w", err)
	}
	if len(spec.Keyspaces) == 0 {
		spec.Keyspaces = keyspaces
	}
	if spec.ServerOptions == nil {
		spec.ServerOptions = []string{}
	}
	return spec, spec.Validate()
}

// Validate returns an error if the config is invalid.
func (c *Config) Validate() error {
	if !slices.Contains([]string{FlavorAuto, FlavorMySQL, FlavorMariaDB}, c.Flavor) {
		return fmt.Errorf("invalid flavor %q: must be auto, mysql or mariadb", c.Flavor)
	}
	if len(c.Cells) == 0 {
		return errors.New("no cells specified")
	}
	for i, cell := range c.Cells {
		if err := topo.ValidateCellName(cell); err != nil {
			return err
		}
		if slices.Contains(c.Cells[:i], cell) {
			return fmt.Errorf("cell %s is listed twice", cell)
		}
	}
	if c.Gateways < 1 || c.Gateways > maxGateways {
		return fmt.Errorf("%d gateways: must be between 1 and %d", c.Gateways, maxGateways)
	}
	if c.Controls < 1 || c.Controls > maxControls {
		return fmt.Errorf("%d control nodes: must be between 1 and %d", c.Controls, maxControls)
	}
	for _, line := range c.ServerOptions {
		if strings.TrimSpace(line) == "" || strings.ContainsAny(line, "\r\n") {
			return fmt.Errorf("server_options: %q must be a single line, such as \"innodb_buffer_pool_size = 1G\"",
				line)
		}
	}
	tablets := 0
	for i, k := range c.Keyspaces {
		if slices.ContainsFunc(c.Keyspaces[:i], func(o KeyspaceConfig) bool { return o.Name == k.Name }) {
			return fmt.Errorf("keyspace %s is defined twice", k.Name)
		}
		if err := k.validate(); err != nil {
			return err
		}
		tablets += len(k.Shards) * (1 + k.ReplicaCount() + k.Rdonly)
	}
	if tablets > maxTablets {
		return fmt.Errorf("%d tablets exceed the limit of %d for a local cluster", tablets, maxTablets)
	}
	return nil
}

func (k KeyspaceConfig) validate() error {
	if err := topo.ValidateKeyspaceName(k.Name); err != nil {
		return err
	}
	if len(k.Shards) == 0 {
		return fmt.Errorf("keyspace %s has no shards: list them, such as [\"-80\", \"80-\"], or use [\"-\"] for an "+
			"unsharded keyspace", k.Name)
	}
	if n := k.ReplicaCount() + k.Rdonly; k.ReplicaCount() < 0 || k.Rdonly < 0 || n >= MaxTabletsPerShard {
		return fmt.Errorf("keyspace %s: %d replicas and %d rdonly per shard: neither may be negative, and the total "+
			"must be at most %d", k.Name, k.ReplicaCount(), k.Rdonly, MaxTabletsPerShard-1)
	}
	if _, err := k.DurabilityValue(); err != nil {
		return fmt.Errorf("keyspace %s: %w", k.Name, err)
	}
	return checkRanges(k.Name, k.Shards)
}

// extendsLayout reports whether next has the cells, keyspaces, shards and process counts of old,
// and at most further keyspaces. It ignores the flavor, because auto can resolve to either.
func extendsLayout(next, old Config) bool {
	if !slices.Equal(next.Cells, old.Cells) || next.Gateways != old.Gateways || next.Controls != old.Controls {
		return false
	}
	for _, x := range old.Keyspaces {
		i := next.keyspaceIndex(x.Name)
		if i < 0 {
			return false
		}
		y := next.Keyspaces[i]
		sameTablets := x.ReplicaCount() == y.ReplicaCount() && x.Rdonly == y.Rdonly
		if !sameTablets || !slices.Equal(x.Shards, y.Shards) {
			return false
		}
	}
	return true
}

// keyspaceIndex returns the position of a keyspace in c.Keyspaces, or -1.
func (c *Config) keyspaceIndex(name string) int {
	return slices.IndexFunc(c.Keyspaces, func(k KeyspaceConfig) bool { return k.Name == name })
}

// CheckFiles validates the schema and vschema files as far as is possible without a server. The
// files must exist until they have been applied.
func (c *Config) CheckFiles() error {
	for _, k := range c.Keyspaces {
		if k.Schema != "" {
			if _, err := readSchemaFile(k.Schema); err != nil {
				return fmt.Errorf("schema of keyspace %s: %w", k.Name, err)
			}
		}
		if k.VSchema == "" {
			continue
		}
		doc, err := readSchemaFile(k.VSchema)
		if err != nil {
			return fmt.Errorf("vschema of keyspace %s: %w", k.Name, err)
		}
		if _, err := vschema.Parse(doc); err != nil {
			return fmt.Errorf("vschema of keyspace %s: %s: %w", k.Name, k.VSchema, err)
		}
	}
	return nil
}

// checkRanges checks that the shards cover every keyspace ID exactly once.
func checkRanges(keyspace string, shards []string) error {
	ranges := make([]vindex.KeyRange, len(shards))
	for i, name := range shards {
		r, err := vindex.ParseShardName(name)
		if err != nil {
			return fmt.Errorf("keyspace %s: %w", keyspace, err)
		}
		ranges[i] = r
	}
	if err := vindex.CheckPartition(ranges); err != nil {
		return fmt.Errorf("keyspace %s, shards %s: %w", keyspace, strings.Join(shards, ","), err)
	}
	return nil
}

// DurabilityValue returns the durability as stored in the topology, or DURABILITY_UNSPECIFIED if it
// is unset.
func (k KeyspaceConfig) DurabilityValue() (topov1.Durability, error) {
	if k.Durability == "" {
		return topov1.Durability_DURABILITY_UNSPECIFIED, nil
	}
	v, ok := topov1.Durability_value["DURABILITY_"+strings.ToUpper(k.Durability)]
	if !ok || v == 0 {
		return 0, fmt.Errorf("invalid durability %q: must be none, semi_sync or cross_cell", k.Durability)
	}
	return topov1.Durability(v), nil
}

// readSchemaFile reads a schema or vschema file.
func readSchemaFile(path string) (string, error) {
	st, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if st.Size() > maxFileBytes {
		return "", fmt.Errorf("%s has %d bytes, the limit is %d", path, st.Size(), maxFileBytes)
	}
	b, err := os.ReadFile(path)
	return string(b), err
}
