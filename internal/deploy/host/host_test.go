package host

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/providertest"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

func TestMain(m *testing.M) {
	providertest.ActAsPelorus()
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newHost returns the first host of a cluster, whose processes are stand-ins.
func newHost(t *testing.T, address string) (Host, providertest.Fixture) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	h := Host{Dir: dir, SettingsFile: dir + "/host.yaml", Binary: dir + "/pelorus"}
	install(t, h, version.Version)
	settings := Settings{Cell: "zone1", MaxTablets: 4, Memory: "8GiB"}
	settings.ServerBinaries = []string{providertest.FakeServer(t, "8.0.40"), providertest.FakeServer(t, "8.4.6")}
	must(t, h.Init(t.Context(), &hostv1.Host{Name: new("db1"), Address: &address, Roles: hosts.Roles()}, settings, ""))
	must(t, writeFile(h.path(seatedFile), nil, 0o600, nil))
	fixture := providertest.Processes(t, h.group(certs.Tablet))
	fixture.Open = func(t *testing.T) provider.Provider { return open(t, h) }
	return h, fixture
}

// install acts as a package. The processes of its binary have the release as their last argument.
func install(t *testing.T, h Host, release string) {
	self, err := os.Executable()
	must(t, err)
	script := fmt.Sprintf("#!/bin/sh\n[ $1 = version ] || exec %s \"$@\" %s\necho '{\"version\": %[2]q}'\n",
		self, release)
	must(t, writeFile(h.Binary, []byte(script), 0o755, nil))
}

func open(t *testing.T, h Host) *daemon {
	d, err := openDaemon(t.Context(), h, slog.New(slog.DiscardHandler))
	must(t, err)
	// No control node runs, so this gives the host its shards.
	config := proto.CloneOf(d.config.Load())
	config.ShardSecrets = map[string]*hostv1.ShardSecrets{}
	for _, shard := range []string{"/", "contract/-80", "contract/80-"} {
		config.ShardSecrets[shard] = new(hostv1.ShardSecrets)
	}
	must(t, d.adopt(config))
	return d
}

func tablet(alias string) *specv1.Instance {
	return &specv1.Instance{Name: &alias, Role: specv1.Role_ROLE_TABLET.Enum(), State: running.Enum()}
}

func TestProvider(t *testing.T) {
	_, fixture := newHost(t, "127.43.0.1") // the ports of a host are fixed
	providertest.Run(t, fixture)
}

func TestOnlyAssignmentsChangeAnInstance(t *testing.T) {
	h, fixture := newHost(t, "127.43.0.2")
	wantArgs := func(instance *specv1.Instance, want ...string) {
		t.Helper()
		args := fixture.Observe(t, instance).Args
		for _, arg := range want {
			if !slices.Contains(args, arg) {
				t.Errorf("%s runs without %s: %q", instance.GetName(), arg, args)
			}
		}
	}
	d := open(t, h)
	first, second := tablet("zone1-101"), tablet("zone1-201")
	must(t, d.Ensure(t.Context(), first))

	install(t, h, "9.9.9")
	settings, _ := d.settings.Current()
	settings.Memory = "16GiB"
	slices.Reverse(settings.ServerBinaries)
	text, err := yaml.Marshal(settings)
	must(t, err)
	must(t, os.WriteFile(h.SettingsFile, text, 0o644))
	must(t, h.Stop(t.Context()))
	if seen := fixture.Observe(t, first); len(seen.Processes) > 0 {
		t.Fatalf("Stop has left %v", seen)
	}
	d = open(t, h)
	must(t, d.supervise(t.Context()))
	wantArgs(first, version.Version, "--buffer-pool-bytes=1073741824", "--server-series=8.0", "--port=15100")
	must(t, d.Ensure(t.Context(), second))
	wantArgs(second, version.Version, "--port=15101")

	first.Settings = &specv1.Settings{Release: new("9.9.8")}
	if d.Ensure(t.Context(), first) == nil || d.Ensure(t.Context(), tablet("../secrets")) == nil {
		t.Error("a missing release or an invalid name was accepted")
	}
	wantArgs(first, version.Version)
	first.Settings = &specv1.Settings{
		Release: new("9.9.9"), Revision: new(settings.revision()), Server: &specv1.Server{Series: new("8.4")},
	}
	must(t, d.Ensure(t.Context(), first))
	wantArgs(first, "9.9.9", "--buffer-pool-bytes=2147483648", "--server-binary="+settings.ServerBinaries[0])
}

func TestGatewaysGetNoStorageCredentials(t *testing.T) {
	t.Setenv("AWS_SECRET_ACCESS_KEY", "s3cret")
	h, fixture := newHost(t, "127.43.0.3")
	d := open(t, h)
	gateway := &specv1.Instance{Name: new("gateway-1"), Role: specv1.Role_ROLE_GATEWAY.Enum(), State: running.Enum()}
	for instance, want := range map[*specv1.Instance]bool{gateway: false, tablet("zone1-101"): true} {
		must(t, d.Ensure(t.Context(), instance))
		env, err := os.ReadFile("/proc/" + fixture.Observe(t, instance).Processes[0] + "/environ")
		must(t, err)
		if has := strings.Contains(string(env), "s3cret"); has != want {
			t.Errorf("%s has the credentials: %v, want %v", instance.GetName(), has, want)
		}
	}
}

func FuzzSettings(f *testing.F) {
	f.Add([]byte("cell: a\nmax_tablets: 2\nmemory: 1GiB\nflags: {gateway: {pool-size: 5, profiling: true}}\n"))
	f.Add([]byte("cell: a\nmax_tablets: 0\nmemory: 1GiB\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		s, err := parseSettings(text)
		if err == nil && s.bufferPoolBytes()*uint64(s.MaxTablets) > s.memoryBytes()/2 {
			t.Errorf("the buffer pools of %+v exceed half of its memory", s)
		}
	})
}
