package gateway

import (
	"fmt"
	"net"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/proxied"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
)

// Config is the gateway's startup configuration. Flags, environment variables and configuration
// files map to its fields.
type Config struct {
	// CommitHooks lets a test that runs a gateway in its own process inject faults. It is usually
	// nil.
	CommitHooks *txn.Hooks
	// SmallInputRows is exec.Limits.SmallInputRows. Tests lower it to reorder small joins.
	SmallInputRows int

	// Listen is the host:port for MySQL clients. HTTP is the host:port for metrics and health
	// checks.
	Listen, HTTP string
	// Cell is the failure domain of this gateway, whose replicas it prefers. It has no default,
	// because all gateways that omit it would then load the replicas of one cell.
	Cell string
	// Etcd lists the topology endpoints. Prefix is the cluster's key prefix.
	Etcd   []string
	Prefix string
	// EtcdAuth holds the credentials for an external etcd, and Security the TLS settings.
	EtcdAuth etcd.Auth
	Security transport.Config
	// CredentialsFile is the file with the credentials for the database servers.
	CredentialsFile string
	// Version is the server version announced to clients. If empty, the servers' version is used.
	Version string
	// MaxConnections limits the number of client connections (1 to 100,000).
	MaxConnections int
	// PoolSize limits the connections to each server that sessions use at once (1 to 10,000).
	PoolSize int
	// PoolWait is how long a statement waits for a pooled connection.
	PoolWait time.Duration
	// PoolIdle is the longest time for which an idle pooled connection stays open.
	PoolIdle time.Duration
	// TCPOnly makes the gateway use TCP even for servers on its own host, which it otherwise
	// reaches through their Unix sockets.
	TCPOnly bool
	// MaxPacket limits the size of a command or row in bytes, like max_allowed_packet.
	MaxPacket int
	// MergeRows and MergeBytes limit the results that a multi-shard statement may keep in memory.
	MergeRows, MergeBytes int
	// TempBytes limits the temporary files of all sessions; see spill.Quota.
	TempBytes int
	// GatherRows and GatherBytes limit what one statement may copy into temporary tables. With
	// 0, only the disk of the server limits that.
	// GatherConcurrency limits the statements outside transactions that do so at once.
	GatherRows, GatherBytes, GatherConcurrency int
	// TopologyShare is each user's share of etcd in bytes; see package toposhare.
	TopologyShare int
	// Memory is the gateway's soft memory limit in bytes; 0 means half of the machine's memory. The
	// large statements of all clients share a budget of half the limit. The garbage collector runs
	// before the heap exceeds the full limit.
	Memory int
	// WaitPrimary is how long statements are buffered while a shard has no primary.
	WaitPrimary time.Duration
	// StallTimeout is how long a server may be silent or complete no commit before its statements
	// fail. It is at least 2 s, or 0 to wait indefinitely.
	StallTimeout time.Duration
	// BufferStatements and BufferBytes limit the number of buffered statements and the total size
	// of their SQL text.
	BufferStatements, BufferBytes int
	// IdleTimeout disconnects a client that is idle for this long, like wait_timeout. A session can
	// override it with SET. 0 disables it.
	IdleTimeout time.Duration
	// QueryTimeout aborts a read-only statement that runs longer, with error 3024, like
	// max_execution_time. 0 disables it.
	QueryTimeout time.Duration
	// WriteTimeout disconnects a client that does not read its results for this long.
	WriteTimeout time.Duration
	// DrainTime is how long clients have to finish a running statement or open transaction at
	// shutdown. 0 disconnects them immediately.
	DrainTime time.Duration
	// DrainDelay is how long the gateway keeps serving at shutdown while /healthz fails, so that a
	// load balancer can remove it first. DrainTime begins afterward.
	DrainDelay time.Duration
	// DrainLinger is how long existing clients can still begin statements after the port has
	// closed. It precedes DrainTime. With a successor on the same port, it is at least a minute.
	DrainLinger time.Duration
	// ReusePort lets a successor open Listen and HTTP while this gateway runs. Both are then opened
	// only once the gateway is ready.
	ReusePort bool
	// ProxyProtocolNetworks lists the addresses and networks of load balancers. A connection from
	// one must begin with a PROXY protocol header, and no other may.
	ProxyProtocolNetworks []string
	// MaxConnectionAge ends older client connections at their next safe point. It is at least 1 s,
	// or 0 for no limit.
	MaxConnectionAge time.Duration
	// TLSCert and TLSKey are PEM files. They default to the gateway's own certificate.
	TLSCert, TLSKey string
	// RequireTLS refuses clients that do not use TLS.
	RequireTLS bool
	// TLSClientCA is a PEM file with the CAs whose client certificates satisfy REQUIRE X509.
	TLSClientCA string
	// MaxUserConnections limits the connections of each account without its own limit. 0 disables
	// it.
	MaxUserConnections int
	// IdleTransactionTimeout disconnects a client that is idle for this long in a transaction or
	// under LOCK TABLES. 0 disables it.
	IdleTransactionTimeout time.Duration
	// AuditLog is the file for the audit log. If it is empty, entries go to the process log.
	AuditLog string
	// Profiling serves Go profiles under /debug/pprof/ on the HTTP address. With certificates, only
	// an admin may read them.
	Profiling bool
	// MaxDigests limits the combinations of digest, user and database that have statistics.
	MaxDigests int
	// KeyLocations is the number of values of unique global keys whose shard the gateway remembers.
	KeyLocations int
	// SlowQueryTime is the duration from which a statement is logged as slow. 0 disables the log.
	SlowQueryTime time.Duration
	// Traces locates the receiver of traces.
	Traces traces.Config
	// TraceSampleRate is the fraction of the statements without a traceparent that are traced.
	TraceSampleRate float64
	// KeepEngines lets DDL choose other storage engines than InnoDB. It has no flag. Tests use it
	// to create the tables that an adopted server can have.
	KeepEngines bool
}

// DefaultConfig returns the default gateway configuration.
func DefaultConfig() Config {
	return Config{
		Listen: "127.0.0.1:15306", HTTP: "127.0.0.1:15001",
		Etcd: []string{"http://127.0.0.1:15379"}, Prefix: "/pelorus",
		MaxConnections: 10_000, PoolSize: 300, PoolWait: 10 * time.Second, PoolIdle: time.Minute,
		MaxPacket: 64 << 20, MergeRows: 1_000_000, MergeBytes: 256 << 20, TempBytes: 32 << 30,
		GatherConcurrency: 64, TopologyShare: 64 << 20, KeyLocations: 2_000_000,
		WaitPrimary: 10 * time.Second, BufferStatements: 5000, BufferBytes: 64 << 20, WriteTimeout: time.Minute,
		IdleTimeout: 8 * time.Hour, DrainTime: 5 * time.Second, StallTimeout: 10 * time.Second,
		IdleTransactionTimeout: 5 * time.Minute, MaxDigests: 5000, SlowQueryTime: time.Second,
	}
}

// Validate checks the configuration and returns an error that names the invalid field.
func (c *Config) Validate() error {
	for _, a := range []struct{ name, addr string }{{"listen", c.Listen}, {"http", c.HTTP}} {
		if _, _, err := net.SplitHostPort(a.addr); err != nil {
			return errcode.New(errcode.BadConfig, fmt.Sprintf("%s %q is not in HOST:PORT form", a.name, a.addr))
		}
	}
	for _, n := range []struct {
		name      string
		v, lo, hi int
	}{
		{"max-connections", c.MaxConnections, 1, 100_000},
		{"max-user-connections", c.MaxUserConnections, 0, 100_000},
		{"max-digests", c.MaxDigests, 16, 100_000},
		{"pool-size", c.PoolSize, 1, 10_000},
		{"max-packet", c.MaxPacket, 64 << 10, 1 << 30},
		{"merge-rows", c.MergeRows, 1, 1 << 30},
		{"merge-bytes", c.MergeBytes, 1 << 20, 1 << 40},
		{"temp-bytes", c.TempBytes, 1 << 20, 1 << 44},
		{"gather-rows", c.GatherRows, 0, 1 << 36},
		{"gather-bytes", c.GatherBytes, 0, 1 << 44},
		{"gather-concurrency", c.GatherConcurrency, 1, 10_000},
		{"topology-share", c.TopologyShare, 16 << 10, 1 << 40},
		{"buffer-statements", c.BufferStatements, 1, 100_000},
		{"buffer-bytes", c.BufferBytes, 64 << 10, 1 << 40},
		{"memory", c.memory(), max(minMemory, minMemoryPackets*c.MaxPacket), 1 << 50},
		{"key-locations", c.KeyLocations, 0, c.memory() / 32}, // up to a quarter of the memory
	} {
		if n.v < n.lo || n.v > n.hi {
			return errcode.New(errcode.BadConfig, fmt.Sprintf("%s is %d, want %d to %d", n.name, n.v, n.lo, n.hi))
		}
	}
	for _, d := range []struct {
		name string
		v    time.Duration
	}{
		{"pool-wait", c.PoolWait}, {"pool-idle", c.PoolIdle}, {"buffer-timeout", c.WaitPrimary},
		{"write-timeout", c.WriteTimeout}, {"idle-transaction-timeout", c.IdleTransactionTimeout},
		{"idle-timeout", c.IdleTimeout}, {"query-timeout", c.QueryTimeout}, {"drain-time", c.DrainTime},
		{"slow-query-time", c.SlowQueryTime}, {"drain-delay", c.DrainDelay}, {"drain-linger", c.DrainLinger},
	} {
		if d.v < 0 {
			return errcode.New(errcode.BadConfig, fmt.Sprintf("%s is %s, want 0 or more", d.name, d.v))
		}
	}
	if c.StallTimeout != 0 && c.StallTimeout < 2*time.Second { // the process list shows whole seconds
		return errcode.New(errcode.BadConfig, fmt.Sprintf("stall-timeout is %s, want 0 or at least 2s", c.StallTimeout))
	}
	if err := c.Traces.Validate(); err != nil {
		return errcode.New(errcode.BadConfig, err.Error())
	}
	validRate := c.TraceSampleRate >= 0 && c.TraceSampleRate <= 1 // false for NaN
	if !validRate || c.TraceSampleRate > 0 && c.Traces.Endpoint == "" {
		return errcode.New(errcode.BadConfig, "trace-sample-rate must be between 0 and 1, and needs otlp-endpoint")
	}
	if len(c.Etcd) == 0 {
		return errcode.New(errcode.BadConfig, "no etcd endpoint is configured")
	}
	if (c.TLSCert == "") != (c.TLSKey == "") {
		return errcode.New(errcode.BadConfig, "tls-cert and tls-key must be set together")
	}
	if err := c.validateBalancing(); err != nil {
		return err
	}
	return c.validateSecurity()
}

func (c *Config) validateBalancing() error {
	// No pool checks a new connection before its first use.
	if c.MaxConnectionAge != 0 && c.MaxConnectionAge < time.Second {
		return errcode.New(errcode.BadConfig,
			fmt.Sprintf("max-connection-age is %s, want 0 or at least 1s", c.MaxConnectionAge))
	}
	if _, err := proxied.ParseNetworks(c.ProxyProtocolNetworks); err != nil {
		return errcode.New(errcode.BadConfig, "proxy-protocol-networks: "+err.Error())
	}
	return nil
}

// acceptDelay returns how long the listener stays open after the shutdown has begun.
func (c *Config) acceptDelay() time.Duration {
	// Connections that arrived just before the successor are still in this gateway's queue.
	const queueTime = 250 * time.Millisecond
	if c.ReusePort {
		return max(c.DrainDelay, queueTime)
	}
	return c.DrainDelay
}
