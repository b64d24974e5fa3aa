// Package site starts a test cluster on simulated hosts (see package lan). etcd, each control node,
// each gateway and each tablet (an agent and its server) get a separate host. Any of them can be
// partitioned, paused, killed, powered off or run out of disk space.
//
// The package uses only the command line and SQL, as an operator would. The tests choose the faults
// and the invariants to check.
package site

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// Keyspace is the name of the cluster's only keyspace.
const Keyspace = "commerce"

// Every host uses the same ports, since each has its own address.
const (
	topoPort     = 15379
	topoPeerPort = 15380
	controlPort  = 15000
	AgentPort    = 15100
	gatewayPort  = 15306
	gatewayHTTP  = 15001
	ServerPort   = 3306
)

const (
	// startTimeout limits startup on a busy machine, commandTimeout every other command, and
	// waitTimeout each wait for a condition.
	startTimeout   = 3 * time.Minute
	commandTimeout = time.Minute
	waitTimeout    = 3 * time.Minute
	pollInterval   = 50 * time.Millisecond
	// extendedLease and extendedBufferTimeout apply unless Options.ProductionTimeouts is set. A
	// failover may have to wait until the lease expires.
	extendedLease         = 10 * time.Second
	extendedBufferTimeout = time.Minute
	// bufferPool is each server's buffer pool size. A dozen servers must fit on a small machine.
	bufferPool = 64 << 20
	// logLines is the number of lines shown from each log file when a test fails.
	logLines = 15
)

// The tablets of the first shard are zone1-101, zone1-102 and so on, those of the second zone1-201.
const (
	cell      = "zone1"
	firstUID  = 101
	shardUIDs = 100
)

// Topo is the name of etcd's host, or of its first member's.
const Topo = "topo"

// Options configures a cluster. The zero value gives one MariaDB shard with a primary and two
// replicas.
type Options struct {
	// Flavor is servers.MySQL or servers.MariaDB (the default).
	Flavor string
	// Shards lists the key ranges. The default is the single shard "-".
	Shards []string
	// Replicas is the number of replicas per shard. The default is 2.
	Replicas int
	// Cells lists the cell of each tablet in a shard; by default all share one cell. Durability is
	// the keyspace's policy; its default depends on the number of tablets.
	Cells      []string
	Durability string
	// PrimaryCells are the keyspace's primary cells. With them, the control node chooses each first
	// primary. Otherwise that is the shard's first tablet.
	PrimaryCells []string
	// TopoMembers is the number of etcd members, each on its own host. The default is 1.
	TopoMembers int
	// Controls and Gateways are the numbers of control nodes and gateways. Both default to 1.
	Controls, Gateways int
	// SharedNetwork puts all hosts in one network namespace (see lan.NewShared). That is faster but
	// allows no network faults.
	SharedNetwork bool
	// DiskBytes, if nonzero, gives each tablet a separate disk of this size.
	DiskBytes int64
	// PowerLoss puts the files of each tablet and of etcd on a separate disk; see CutPower.
	PowerLoss bool
	// ClockJumps gives each host its own wall clock; see SetClock.
	ClockJumps bool
	// ServerOptions are additional lines for each server's option file.
	ServerOptions []string
	// MovesData gives the control nodes the servers' credentials, which copies need.
	MovesData bool
	// KeepBlockers keeps agents from ending sessions, so that a lock can hold an applier back.
	KeepBlockers bool
	// ProductionTimeouts keeps the default primary lease and gateway buffer timeout. Otherwise both
	// are extended, so that a busy machine causes no fencing and no client errors.
	ProductionTimeouts bool
}

// Cluster is a running cluster.
type Cluster struct {
	t testing.TB
	// Lan is the network that connects the hosts.
	Lan    *lan.Lan
	Flavor string
	Dir    string

	options Options
	bin     string
	creds   credentials.Credentials
	hosts   map[string]*lan.Host
	tablets map[string][]string // aliases by shard

	// disks and unpowered are by host; see CutPower.
	disks     map[string]*lan.Disk
	unpowered map[string]bool
}

// Start starts a cluster and waits until every shard responds through the gateways. The cluster
// stops when the test ends.
func Start(t testing.TB, o Options) *Cluster {
	t.Helper()
	if o.Flavor == "" {
		o.Flavor = servers.MariaDB
	}
	if len(o.Shards) == 0 {
		o.Shards = []string{"-"}
	}
	if o.Replicas == 0 {
		o.Replicas = 2
	}
	if len(o.Cells) == 0 {
		o.Cells = slices.Repeat([]string{cell}, 1+o.Replicas)
	}
	o.Controls, o.Gateways = max(o.Controls, 1), max(o.Gateways, 1)
	o.TopoMembers = max(o.TopoMembers, 1)
	// Create the directory first so that it outlives the hosts: cleanups run in reverse order.
	c := &Cluster{
		t: t, Flavor: o.Flavor, Dir: servers.TempDir(t), options: o, bin: cluster.Binary(t),
		hosts: map[string]*lan.Host{}, tablets: map[string][]string{},
		disks: map[string]*lan.Disk{}, unpowered: map[string]bool{},
	}
	if o.ClockJumps {
		c.bin = shiftedBinary(t)
	}
	c.Lan = lan.New(t)
	if o.SharedNetwork {
		c.Lan = lan.NewShared(t)
	}
	c.creds = credentials.Generate()
	if err := c.creds.Save(c.credentialsFile()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			c.showLogs()
		}
	})
	if err := c.CA().Init(); err != nil {
		t.Fatal(err)
	}
	c.issue("admin", certs.Admin)
	c.startAll()
	return c
}

// startAll starts all roles and initializes the shards.
func (c *Cluster) startAll() {
	c.t.Helper()
	// Each member needs the addresses of all.
	for i := range c.options.TopoMembers {
		c.addHost(TopoMember(i))
	}
	for i := range c.options.TopoMembers {
		c.StartRole(TopoMember(i))
	}
	for i := range c.options.Controls {
		c.addHost(fmt.Sprintf("control-%d", i+1))
		c.StartRole(fmt.Sprintf("control-%d", i+1))
	}
	for i, shard := range c.options.Shards {
		for k := range 1 + c.options.Replicas {
			alias := fmt.Sprintf("%s-%d", c.options.Cells[k], firstUID+i*shardUIDs+k)
			c.tablets[shard] = append(c.tablets[shard], alias)
			c.addHost(alias)
			if c.options.DiskBytes > 0 {
				if err := os.MkdirAll(c.TabletDir(alias), 0o700); err != nil {
					c.t.Fatal(err)
				}
				c.hosts[alias].MountDisk(c.TabletDir(alias), c.options.DiskBytes)
			}
			c.StartRole(alias)
		}
	}
	c.wait(startTimeout, "control to answer", func() error { _, err := c.Try("keyspace", "list"); return err })
	c.Pelorus("keyspace", "create", Keyspace, "--shards="+strings.Join(c.options.Shards, ","))
	if len(c.options.PrimaryCells) > 0 {
		c.Pelorus("keyspace", "set", Keyspace, "--primary-cells", strings.Join(c.options.PrimaryCells, ","))
	}
	if c.options.Durability != "" {
		c.Pelorus("keyspace", "set", Keyspace, "--durability", c.options.Durability)
	}
	c.Pelorus("user", "set", "root", "--no-password")
	c.initShards()
	for i := range c.options.Gateways {
		c.addHost(Gateway(i))
		c.StartRole(Gateway(i))
	}
	for i := range c.options.Gateways {
		for _, shard := range c.options.Shards {
			db := c.DB(i, Keyspace+":"+shard)
			c.wait(startTimeout, "shard "+shard+" through "+Gateway(i), func() error {
				var id int64
				return db.QueryRow("SELECT @@server_id").Scan(&id)
			})
		}
	}
}

// initShards assigns each shard its first primary as soon as its servers are running.
func (c *Cluster) initShards() {
	c.t.Helper()
	var g errgroup.Group
	for _, shard := range c.options.Shards {
		g.Go(func() error {
			return poll(startTimeout, func() error {
				if len(c.options.PrimaryCells) == 0 {
					_, err := c.Try("shard", "init", Keyspace+"/"+shard, "--primary", c.tablets[shard][0])
					return err
				}
				// The control node can choose only among the tablets that have registered.
				for _, alias := range c.tablets[shard] {
					if _, err := c.Try("tablet", "show", alias); err != nil {
						return err
					}
				}
				_, err := c.Try("shard", "init", Keyspace+"/"+shard)
				return err
			})
		})
	}
	if err := g.Wait(); err != nil {
		c.t.Fatalf("initialize the shards: %v", err)
	}
}

func (c *Cluster) addHost(name string) {
	c.hosts[name] = c.Lan.Host(name)
	c.issue(name, certs.Role(c.args(name)[1]), c.hosts[name].Addr().String())
	if c.options.PowerLoss {
		c.attachDisk(name)
	}
	if c.options.ClockJumps {
		c.SetClock(name, 0)
	}
}

// CA returns the cluster's certificate authority.
func (c *Cluster) CA() certs.Authority { return certs.Authority(filepath.Join(c.Dir, "ca")) }

// Certs returns the certificate directory of a host.
func (c *Cluster) Certs(name string) certs.Dir { return certs.Dir(filepath.Join(c.Dir, "certs", name)) }

func (c *Cluster) issue(name string, role certs.Role, hosts ...string) {
	if err := c.CA().Issue(c.Certs(name), certs.Request{
		Identity: certs.Identity{Role: role, Name: name}, Hosts: hosts,
	}); err != nil {
		c.t.Fatal(err)
	}
}

// For returns a copy of c bound to a subtest.
func (c *Cluster) For(t testing.TB) *Cluster {
	sub := *c
	sub.t = t
	return &sub
}

// TopoMember returns the name of the host of the etcd member with zero-based index i.
func TopoMember(i int) string {
	if i == 0 {
		return Topo
	}
	return fmt.Sprintf("%s-%d", Topo, i+1)
}

// Gateway returns the name of the gateway with zero-based index i.
func Gateway(i int) string { return fmt.Sprintf("gateway-%d", i+1) }

// Host returns the host with the given name, such as "topo", "control-1", "gateway-1" or a tablet
// alias.
func (c *Cluster) Host(name string) *lan.Host {
	c.t.Helper()
	h, ok := c.hosts[name]
	if !ok {
		c.t.Fatalf("there is no host %s", name)
	}
	return h
}

// Shards returns the names of all shards.
func (c *Cluster) Shards() []string { return c.options.Shards }

// Tablets returns the aliases of a shard's tablets.
func (c *Cluster) Tablets(shard string) []string { return c.tablets[shard] }

// Acknowledges reports whether a replica's semi-sync ACK counts for the given primary.
func (c *Cluster) Acknowledges(replica, primary string) bool {
	primaryCell, _, _ := strings.Cut(primary, "-")
	return c.options.Durability != "cross_cell" || !strings.HasPrefix(replica, primaryCell+"-")
}

func (c *Cluster) credentialsFile() string { return filepath.Join(c.Dir, "credentials.yaml") }

// TabletDir returns the directory of a tablet's agent and server. If the tablet has a separate
// disk, access it through Host.Path.
func (c *Cluster) TabletDir(alias string) string { return filepath.Join(c.Dir, "tablets", alias) }

func (c *Cluster) log(name string) string { return filepath.Join(c.Dir, name+".log") }

// args returns the command line arguments for a host's role.
func (c *Cluster) args(name string) []string {
	ip := c.hosts[name].Addr().String()
	at := func(port int) string { return fmt.Sprintf("%s:%d", ip, port) }
	var endpoints, members []string
	for i := range c.options.TopoMembers {
		if h := c.hosts[TopoMember(i)]; h != nil {
			endpoints = append(endpoints, fmt.Sprintf("https://%s:%d", h.Addr(), topoPort))
			members = append(members, fmt.Sprintf("%s=%s:%d", h.Name(), h.Addr(), topoPeerPort))
		}
	}
	etcd := "--etcd=" + strings.Join(endpoints, ",")
	role, _, _ := strings.Cut(name, "-")
	switch role {
	case "topo":
		args := []string{
			"run", "topo", "--host=" + ip, "--data-dir=" + filepath.Join(c.Dir, name),
			fmt.Sprintf("--client-port=%d", topoPort), fmt.Sprintf("--peer-port=%d", topoPeerPort),
		}
		if len(members) > 1 {
			args = append(args, "--name="+name, "--members="+strings.Join(members, ","))
		}
		return args
	case "control":
		args := []string{"run", "control", etcd, "--listen=" + at(controlPort), "--name=" + name}
		if c.options.MovesData {
			args = append(args, "--credentials="+c.credentialsFile())
		}
		return args
	case "gateway":
		return []string{
			"run", "gateway", etcd, "--listen=" + at(gatewayPort), "--http=" + at(gatewayHTTP), "--cell=" + cell,
			"--credentials=" + c.credentialsFile(),
		}
	}
	args := []string{
		"run", "tablet", etcd, "--alias=" + name, "--keyspace=" + Keyspace, "--shard=" + c.shardOf(name),
		"--dir=" + c.TabletDir(name),
		"--host=" + ip, "--bind=" + ip, fmt.Sprintf("--port=%d", AgentPort), "--server-bind=" + ip,
		fmt.Sprintf("--server-port=%d", ServerPort),
		"--server-binary=" + servers.Binary(c.t, c.Flavor), fmt.Sprintf("--buffer-pool-bytes=%d", bufferPool),
		"--credentials=" + c.credentialsFile(),
	}
	for _, line := range c.options.ServerOptions {
		args = append(args, "--server-option="+line)
	}
	return args
}

func (c *Cluster) shardOf(alias string) string {
	for shard, list := range c.tablets {
		if slices.Contains(list, alias) {
			return shard
		}
	}
	c.t.Fatalf("there is no tablet %s", alias)
	return ""
}

// StartRole starts a host's role, which must not be running.
func (c *Cluster) StartRole(name string) { c.StartBinary(name, c.bin) }

// StartAdopting starts a tablet's agent so that it adopts the running server instead of managing
// it.
func (c *Cluster) StartAdopting(alias string) {
	c.StartBinary(alias, c.bin, "--server-binary=", fmt.Sprintf("--adopt=%s:%d", c.Host(alias).Addr(), ServerPort))
}

// Lease returns the TTL of the agents' leases.
func (c *Cluster) Lease() time.Duration {
	if c.options.ProductionTimeouts {
		return leadership.LeaseTTL
	}
	return extendedLease
}

// StartBinary is like StartRole with a different binary and additional arguments.
func (c *Cluster) StartBinary(name, binary string, extraArgs ...string) {
	c.t.Helper()
	logFile, err := os.OpenFile(c.log(name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		c.t.Fatal(err)
	}
	defer logFile.Close()
	args := append(c.args(name), "--certs-dir="+string(c.Certs(name)))
	cmd := exec.Command(binary, append(args, extraArgs...)...) // dies with its host
	if !c.options.ProductionTimeouts {
		cmd.Env = append(os.Environ(), "PELORUS_TABLET_LEASE="+extendedLease.String(),
			"PELORUS_GATEWAY_BUFFER_TIMEOUT="+extendedBufferTimeout.String(),
			"PELORUS_GATEWAY_STALL_TIMEOUT="+extendedBufferTimeout.String())
	}
	if c.options.KeepBlockers {
		cmd.Env = append(cmd.Environ(), "PELORUS_TABLET_MAX_APPLIER_WAIT=0")
	}
	if c.options.ClockJumps {
		cmd.Env = append(cmd.Environ(), c.clockEnv(name)...)
	}
	cmd.Stdout, cmd.Stderr = logFile, logFile
	if err := c.Host(name).Start(cmd); err != nil {
		c.t.Fatalf("start %s: %v", name, err)
	}
	go func() { _ = cmd.Wait() }() // reap the process; its log has the exit reason
}

// Pelorus runs a command against the first control node. An error fails the test.
func (c *Cluster) Pelorus(args ...string) string {
	c.t.Helper()
	out, err := c.Try(args...)
	if err != nil {
		c.t.Fatalf("pelorus %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// Try is like Pelorus but returns the error.
func (c *Cluster) Try(args ...string) (string, error) { return c.TryAt(0, args...) }

// TryAt is like Try for the control node with the given zero-based index.
func (c *Cluster) TryAt(control int, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	h := c.hosts[fmt.Sprintf("control-%d", control+1)]
	cmd := exec.CommandContext(ctx, c.bin, args...)
	gateway, admin := "", c.Certs("admin")
	if g := c.hosts[Gateway(0)]; g != nil {
		gateway = fmt.Sprintf("%s:%d", g.Addr(), gatewayPort)
	}
	cmd.Env = append(os.Environ(), fmt.Sprintf("PELORUS_CONTROL=%s:%d", h.Addr(), controlPort),
		"PELORUS_GATEWAY="+gateway, "PELORUS_CA="+admin.CA(), "PELORUS_CERT="+admin.Cert(certs.Admin),
		"PELORUS_KEY="+admin.Key(certs.Admin))
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	if err := h.Run(cmd); err != nil {
		return out.String(), fmt.Errorf("%w: %s", err, strings.TrimSpace(errOut.String()))
	}
	return out.String(), nil
}

// PrimaryTerm is a shard's term and primary as recorded in the topology.
type PrimaryTerm struct {
	Term    uint64
	Primary string
}

// PrimaryTerm returns a shard's current term and primary.
func (c *Cluster) PrimaryTerm(shard string) (PrimaryTerm, error) {
	out, err := c.Try("shard", "show", Keyspace+"/"+shard, "--json")
	if err != nil {
		return PrimaryTerm{}, err
	}
	var v struct {
		Shard struct {
			Term    json.Number
			Primary string
		}
	}
	if err := json.Unmarshal([]byte(out), &v); err != nil {
		return PrimaryTerm{}, fmt.Errorf("parse the output of shard show: %w\n%s", err, out)
	}
	term, err := v.Shard.Term.Int64()
	if err != nil {
		return PrimaryTerm{}, fmt.Errorf("read the shard's term: %w\n%s", err, out)
	}
	return PrimaryTerm{Term: uint64(term), Primary: v.Shard.Primary}, nil
}

// Primary returns the alias of a shard's primary.
func (c *Cluster) Primary(shard string) string {
	c.t.Helper()
	r, err := c.PrimaryTerm(shard)
	if err != nil || r.Primary == "" {
		c.t.Fatalf("%s has no primary: %v", shard, err)
	}
	return r.Primary
}

// WaitFor waits up to three minutes for cond to return nil.
func (c *Cluster) WaitFor(what string, cond func() error) {
	c.t.Helper()
	c.wait(waitTimeout, what, cond)
}

func (c *Cluster) wait(limit time.Duration, what string, cond func() error) {
	c.t.Helper()
	if err := poll(limit, cond); err != nil {
		c.t.Fatalf("waiting for %s: %v", what, err)
	}
}

// poll calls cond until it returns nil. After limit it returns the last error.
func poll(limit time.Duration, cond func() error) error {
	deadline := time.Now().Add(limit)
	return retry.Poll(context.Background(), pollInterval, func() (bool, error) {
		if err := cond(); err == nil || time.Now().After(deadline) {
			return true, err
		}
		return false, nil
	})
}

// showLogs writes the tail of each log file to the output of a failed test.
func (c *Cluster) showLogs() {
	logs, err := filepath.Glob(filepath.Join(c.Dir, "*.log"))
	if err != nil {
		return
	}
	for _, file := range logs {
		b, err := os.ReadFile(file)
		if err != nil {
			continue
		}
		all := strings.Split(strings.TrimSpace(string(b)), "\n")
		fmt.Fprintf(c.t.Output(), "tail of %s:\n%s\n",
			filepath.Base(file), strings.Join(all[max(0, len(all)-logLines):], "\n"))
	}
}
