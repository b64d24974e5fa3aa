// Package agent implements the `tablet` role. An agent runs next to one MySQL or MariaDB server. It
// keeps the server running, applies the role assigned in the topology, reports the server's status
// and serves RPCs from control nodes.
//
// The agent is not in the query path: it can be killed and restarted at any time without affecting
// a healthy server. It does not choose the primary, and it makes its server writable only if the
// tablet is primary in the newest term that the agent knows.
package agent

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/presence"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
)

// Config is the agent's startup configuration. Start from DefaultConfig.
type Config struct {
	// Alias is the tablet's name, CELL-UID. The UID also becomes the server_id, so it must be
	// unique in the cluster.
	Alias string
	// Keyspace and Shard identify the shard that the tablet belongs to.
	Keyspace, Shard string
	// Type is the type to register with if the topology has no record of the tablet yet: replica,
	// rdonly, spare, drained.
	Type string
	// Dir holds the server and the agent's own files.
	Dir string
	// Listen is the HOST:PORT on which the agent serves RPCs, /healthz and /metrics.
	Listen string
	// Host is the advertised host name or address of the agent and its server.
	Host string

	// Etcd lists the topology endpoints. Prefix is the cluster's key prefix, or empty for the
	// default.
	Etcd   []string
	Prefix string
	// EtcdAuth holds the credentials for an external etcd, and Security the TLS settings.
	EtcdAuth etcd.Auth
	Security transport.Config
	// AuditLog is the file of the audit log. The default is the process log.
	AuditLog string
	// Credentials is the path of the file that defines the database accounts.
	Credentials string
	// Backup locates the backup storage. With a URL, a primary archives its binlog.
	Backup storage.Config

	// ServerBinary is the absolute path of mysqld or mariadbd. It must be empty if Adopt is set.
	ServerBinary string
	// ServerSeries, such as "8.4", is the only release series that ServerBinary may have. Empty
	// allows any.
	ServerSeries string
	// StopServer makes the end of the agent's context act like Deps.Stop.
	StopServer bool
	// ServerPort and ServerBind are where the server listens.
	ServerPort int
	ServerBind string
	// BufferPoolBytes is the size of the InnoDB buffer pool.
	BufferPoolBytes int64
	// MaxBinlogBytes limits the server's max_binlog_size, whatever ServerOptions or the owner of an
	// adopted server have set. 0 leaves the setting alone.
	MaxBinlogBytes int64
	// PerformanceSchema turns the server's instrumentation on; it costs about 100 MB on MySQL.
	PerformanceSchema bool
	// ServerOptions are additional lines for the server's option file. They override the agent's
	// settings.
	ServerOptions []string
	// Adopt is the socket path or HOST:PORT of a server that is started and stopped externally. The
	// Pelorus DBA account must already exist on it.
	Adopt string

	// DBName is the keyspace's database. It defaults to the name in the keyspace record, and then
	// to the keyspace name.
	DBName string
	// HeartbeatInterval is how often a primary writes its heartbeat row. StatusInterval is how
	// often the agent polls the server's status.
	HeartbeatInterval, StatusInterval time.Duration
	// ReconcileInterval is how often the agent reconciles the server with its desired state when no
	// event triggers a pass.
	ReconcileInterval time.Duration
	// Lease is the TTL of the primary's lease. The agent fences the server before the lease
	// expires.
	Lease time.Duration
	// MaxApplierWait is how long the replication applier may wait for other sessions' locks before
	// the agent ends those sessions. A reparent ends them at once. Zero never ends a session.
	MaxApplierWait time.Duration
	// KeepHungServer keeps the agent from restarting a hung server. A failover still kills it.
	KeepHungServer bool
	// MinFreeBytes is the free disk space below which the agent reports itself unhealthy.
	MinFreeBytes uint64
	// HideStatusFields lists status fields to omit, by field number, such as "11,12.4". Tests use
	// it to imitate an older release.
	HideStatusFields string
}

// DefaultConfig returns a configuration filled with default values.
func DefaultConfig() Config {
	return Config{
		Type: "replica", Listen: "127.0.0.1:15100", Host: "127.0.0.1",
		ServerPort: 16000, ServerBind: "127.0.0.1", BufferPoolBytes: 128 << 20,
		Lease: leadership.LeaseTTL, HeartbeatInterval: time.Second, StatusInterval: 500 * time.Millisecond,
		ReconcileInterval: time.Second, MinFreeBytes: 256 << 20, MaxBinlogBytes: binlogs.DefaultFileBytes,
		// New reads of a table queue behind an applier that waits for it, so the wait is an outage
		// of that table on the replica.
		MaxApplierWait: 5 * time.Second,
	}
}

// Validate checks the configuration and returns all problems as one joined error.
func (c *Config) Validate() error {
	var errs []error
	bad := func(wrong bool, format string, args ...any) {
		if wrong {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	if _, _, err := topo.ParseAlias(c.Alias); err != nil {
		errs = append(errs, err)
	}
	if err := topo.ValidateKeyspaceName(c.Keyspace); err != nil {
		errs = append(errs, err)
	}
	if err := topo.ValidateShardName(c.Shard); err != nil {
		errs = append(errs, err)
	}
	if _, err := presence.ParsePaths(&tabletv1.FullStatus{}, c.HideStatusFields); err != nil {
		errs = append(errs, err)
	}
	_, err := ParseType(c.Type)
	bad(err != nil, "tablet type %q must be replica, rdonly, spare or drained", c.Type)
	bad(!filepath.IsAbs(c.Dir), "directory %q must be an absolute path", c.Dir)
	_, _, err = net.SplitHostPort(c.Listen)
	bad(err != nil, "listen address %q must be HOST:PORT", c.Listen)
	bad(c.MaxBinlogBytes != 0 && c.MaxBinlogBytes < binlogs.MinFileBytes,
		"the maximum binlog size must be 0 or at least %d bytes", binlogs.MinFileBytes)
	bad(c.Host == "", "host is required: other nodes use it to reach this tablet")
	bad(len(c.Etcd) == 0, "at least one etcd endpoint is required")
	bad(c.Credentials == "", "a credentials file is required")
	if c.Adopt == "" {
		bad(!filepath.IsAbs(c.ServerBinary),
			"server binary %q must be an absolute path unless a running server is adopted", c.ServerBinary)
		bad(c.ServerPort < 1 || c.ServerPort > 65535, "server port %d is not between 1 and 65535", c.ServerPort)
		bad(net.ParseIP(c.ServerBind) == nil, "server bind address %q is not an IP address", c.ServerBind)
	} else {
		bad(c.ServerBinary != "", "cannot both adopt a running server and specify a server binary")
		bad(c.ServerSeries != "", "cannot require a release series of an adopted server")
	}
	bad(c.HeartbeatInterval < 100*time.Millisecond || c.HeartbeatInterval > time.Minute,
		"heartbeat interval %v is not between 100ms and 1m", c.HeartbeatInterval)
	bad(c.StatusInterval < 50*time.Millisecond || c.StatusInterval > 500*time.Millisecond,
		"status interval %v is not between 50ms and 500ms", c.StatusInterval)
	bad(c.ReconcileInterval < 100*time.Millisecond || c.ReconcileInterval > time.Hour,
		"reconcile interval %v is not between 100ms and 1h", c.ReconcileInterval)
	bad(c.Lease < topo.MinLockTTL || c.Lease > leadership.MaxLeaseTTL || c.Lease%time.Second != 0,
		"lease %v is not a whole number of seconds between 2s and 1m", c.Lease)
	bad(c.MaxApplierWait < 0, "maximum applier wait %v is negative", c.MaxApplierWait)
	storesKeys := mysqld.KeyringDir(c.ServerOptions) != "" && c.archives()
	bad(storesKeys && c.Backup.KeyFile == "", "keyring_dir needs --backup-key-file, because backups contain the "+
		"keys of the encrypted tables; create a key with \"pelorus backup keygen\", and use a new storage location")
	listen := []string{c.Listen}
	if c.Adopt == "" {
		listen = append(listen, c.ServerBind)
	}
	return errors.Join(append(errs, c.Security.Validate(listen...), c.Backup.Validate())...)
}

// ParseType parses the name of a type that a tablet may register with.
func ParseType(name string) (topov1.TabletType, error) {
	switch name {
	case "replica":
		return topov1.TabletType_TABLET_TYPE_REPLICA, nil
	case "rdonly":
		return topov1.TabletType_TABLET_TYPE_RDONLY, nil
	case "spare":
		return topov1.TabletType_TABLET_TYPE_SPARE, nil
	case "drained":
		return topov1.TabletType_TABLET_TYPE_DRAINED, nil
	}
	return topov1.TabletType_TABLET_TYPE_UNSPECIFIED, fmt.Errorf("cannot register a tablet with type %q", name)
}
