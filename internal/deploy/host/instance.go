package host

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

const (
	gatewayPort     = 15306
	gatewayHTTPPort = 15001
	// A tablet adds its slot to these.
	firstAgentPort  = 15100
	firstServerPort = 16000

	running = specv1.InstanceState_INSTANCE_STATE_RUNNING
	stopped = specv1.InstanceState_INSTANCE_STATE_STOPPED
)

// record has every choice that was made for an instance, so that it starts in the same way after a
// crash or a reboot. It is immutable once saved.
type record struct {
	Instance     *specv1.Instance `json:"-"`
	Slot         int              `json:"slot"`
	ServerBinary string           `json:"server_binary,omitempty"`
	// Flags are those of the Settings with the instance's revision.
	Flags []string `json:"flags,omitempty"`
}

type storedRecord struct {
	record
	Encoded json.RawMessage `json:"instance"`
}

func (r *record) name() string     { return r.Instance.GetName() }
func (r *record) role() certs.Role { return certs.Role(provider.RoleName(r.Instance.GetRole())) }
func (r *record) runs() bool       { return r != nil && r.Instance.GetState() == running }

func (h Host) recordFile(name string) string { return h.path(instancesDir, name+".json") }

func (h Host) writeRecord(r *record) error {
	instance, err := protojson.Marshal(r.Instance)
	if err != nil {
		return err
	}
	text, err := json.MarshalIndent(storedRecord{*r, instance}, "", "  ")
	if err != nil {
		return err
	}
	return writeFile(h.recordFile(r.name()), text, 0o600, nil)
}

func (h Host) readRecords() (map[string]*record, error) {
	entries, err := os.ReadDir(h.path(instancesDir))
	if err != nil {
		return nil, err
	}
	records := map[string]*record{}
	for _, e := range entries {
		if filepath.Ext(e.Name()) != ".json" {
			continue
		}
		path := h.path(instancesDir, e.Name())
		stored := storedRecord{record: record{Instance: new(specv1.Instance)}}
		text, err := os.ReadFile(path)
		if err == nil {
			err = json.Unmarshal(text, &stored)
		}
		if err == nil {
			err = protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(stored.Encoded, stored.Instance)
		}
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", path, err)
		}
		records[stored.name()] = &stored.record
	}
	return records, nil
}

func (h Host) group(role certs.Role) process.Group {
	return process.Group{Dir: h.Dir, User: h.accountOf(role)}
}

// dataDir returns the directory of an instance, or "" if its role has none.
func (h Host) dataDir(r *record) string {
	switch r.role() {
	case certs.Tablet:
		return h.group(certs.Tablet).TabletDir(r.name())
	case certs.Topo:
		return h.path(topoDir)
	}
	return ""
}

// command returns how to start an instance. The previous release must accept every flag here,
// because the daemon of a new package starts it after a reboot.
func (h Host) command(r *record, c *hostv1.Config) process.Command {
	role, self := r.role(), c.GetHost()
	args := provider.Args(r.Instance)
	add := func(flag string, value any) { args = append(args, fmt.Sprintf("--%s=%v", flag, value)) }
	add("certs-dir", h.secrets(role))
	if role != certs.Topo {
		add("etcd", "file://"+h.secret(role, endpointsFile))
	}
	switch role {
	case certs.Topo:
		add("name", self.GetName())
		add("host", self.GetAddress())
		add("members", strings.Join(c.GetEtcdMembers(), ","))
		add("join", len(c.GetEtcdMembers()) > 1) // also if the first member has lost its data
		add("data-dir", h.dataDir(r))
	case certs.Control:
		add("listen", hosts.Addr(self, hosts.ControlPort))
		add("credentials", h.secret(role, credentialsFile))
		add("access-file", h.secret(role, accessFile))
		add("backup-key-file", h.secret(role, backupKeyFile))
		add("registry-file", h.path(registryFile))
		add("registry-key-file", h.secret(role, registryKeyFile))
	case certs.Tablet:
		add("dir", h.dataDir(r))
		add("host", self.GetAddress())
		add("bind", self.GetAddress())
		add("port", firstAgentPort+r.Slot)
		add("server-bind", self.GetAddress())
		add("server-port", firstServerPort+r.Slot)
		add("server-binary", r.ServerBinary)
		add("credentials", h.shardSecret(hosts.ShardOf(r.Instance), credentialsFile))
		add("backup-key-file", h.shardSecret(hosts.ShardOf(r.Instance), backupKeyFile))
	case certs.Gateway:
		add("credentials", h.secret(role, credentialsFile))
		add("listen", hosts.Addr(self, gatewayPort))
		add("http", hosts.Addr(self, gatewayHTTPPort))
		add("require-tls", true)
		add("tcp-only", true) // its account cannot open the servers' sockets
		add("reuse-port", true)
		add("drain-linger", "1m")
		add("drain-time", "2m")
	}

	env := []string{"HOME=" + h.path(homeDir)}
	usesBackups := role == certs.Tablet || role == certs.Control
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") && !usesBackups {
			env = append(env, name+"=")
		}
	}
	return process.Command{
		Name: process.Name(r.Instance), Binary: h.releaseBinary(r.Instance.GetSettings().GetRelease()),
		Args: append(args, r.Flags...), Env: env,
	}
}

// healthURL returns the health check of an instance. It is "" for a tablet.
func healthURL(r *record, self *hostv1.Host) string {
	switch r.role() {
	case certs.Topo:
		return "http://" + hosts.Addr(self, hosts.EtcdClientPort) + "/health"
	case certs.Control:
		return "http://" + hosts.Addr(self, hosts.ControlPort) + "/healthz"
	case certs.Gateway:
		return "http://" + hosts.Addr(self, gatewayHTTPPort) + "/healthz"
	}
	return ""
}
