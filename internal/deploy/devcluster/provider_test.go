package devcluster

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/providertest"
	"github.com/pelorusdb/pelorus/internal/deploy/supervisor"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

func TestMain(m *testing.M) {
	providertest.ActAsPelorus()
	os.Exit(m.Run())
}

// emptyCluster returns a directory without members, whose processes are stand-ins.
func emptyCluster(t *testing.T) (*directory, providertest.Fixture) {
	d := &directory{path: t.TempDir(), state: &state{
		Format: stateFormat, File: parsed(t, defaultDocument),
		Flavor: "mysql", Series: "8.0", Mysqld: providertest.FakeServer(t, "8.0.40"),
	}}
	must(t, d.save())
	fixture := providertest.Processes(t, d.group())
	fixture.Open = func(t *testing.T) provider.Provider {
		must(t, d.reload())
		l, err := newLocalProvider(t.Context(), d, func() {})
		must(t, err)
		return l
	}
	return d, fixture
}

// otherRelease returns a stand-in that calls itself release 0.4.99.
func otherRelease(t *testing.T) string {
	own, err := os.Executable()
	must(t, err)
	path := filepath.Join(t.TempDir(), "pelorus")
	script := "#!/bin/sh\n[ $1 != version ] && exec " + own + ` "$@"; echo '{"version": "0.4.99"}'`
	must(t, os.WriteFile(path, []byte(script), 0o700))
	return path
}

func TestProviderContract(t *testing.T) {
	_, fixture := emptyCluster(t)
	providertest.Run(t, fixture)
}

func TestProviderChangesRelease(t *testing.T) {
	d, fixture := emptyCluster(t)
	d.state.Offered = []string{otherRelease(t)}
	must(t, d.save())
	l := fixture.Open(t)
	gateway := (&member{Name: "gateway-1", Role: RoleGateway}).instance()
	must(t, l.Ensure(t.Context(), gateway))
	before := fixture.Observe(t, gateway).Processes

	gateway.Settings.Release = new("0.4.98")
	err := l.Ensure(t.Context(), gateway)
	if err == nil || !slices.Equal(before, fixture.Observe(t, gateway).Processes) {
		t.Fatalf("a release that is not offered must fail and stop nothing: %v", err)
	}
	gateway.Settings.Release = new("0.4.99")
	must(t, l.Ensure(t.Context(), gateway))
	must(t, d.reload())
	p := d.state.byName("gateway-1")
	if after := fixture.Observe(t, gateway).Processes; len(after) != 1 || after[0] == before[0] || p.Binary == "" {
		t.Errorf("the gateway was %v and is %v, with binary %q", before, after, p.Binary)
	}

	other, _ := emptyCluster(t)
	if err := other.launch(p); !errors.Is(err, ErrPortTaken) {
		t.Errorf("a gateway of another cluster on the same port: %v", err)
	}
}

func TestRemovedTabletIsNotRecreated(t *testing.T) {
	d, fixture := emptyCluster(t)
	l, ctx := fixture.Open(t), t.Context()
	assigned := (&member{Role: RoleTablet, Tablet: "a-101"}).instance()
	// deliver handles an answer of the control node, and returns the tablet's record.
	deliver := func(instances ...*specv1.Instance) *member {
		report, err := l.Report(ctx)
		must(t, err)
		must(t, d.update(ctx, func(s *state) error {
			s.forgetRemoved(report, instances)
			return nil
		}))
		for _, instance := range instances {
			must(t, l.Ensure(ctx, instance))
		}
		must(t, d.reload())
		return d.state.byName("a-101")
	}
	p := deliver(assigned)

	d.state.Removed = []string{"a-101"} // as `local remove-shards` does
	must(t, d.save())
	deliver()
	must(t, supervisor.Stop(ctx, d.group(), p.instance()))
	must(t, d.erase(ctx, p))
	if deliver(assigned) != nil {
		t.Error("the old assignment has recreated the tablet")
	}
	deliver()
	if deliver(assigned) == nil {
		t.Error("the alias cannot be used again after the reconciler has forgotten it")
	}
}

func TestOnlyExpiringCertificatesAreRenewed(t *testing.T) {
	d, _ := emptyCluster(t)
	must(t, d.renewCertificates(t.Context()))
	must(t, certs.Authority(d.securityPath("ca")).Issue(d.certs(), certs.Request{
		Identity: certs.Identity{Role: certs.Tablet, Name: "local"}, Hosts: []string{"localhost"}, Validity: time.Hour,
	}))
	serial := func(role certs.Role) string {
		chain, err := certs.Read(d.certs().Cert(role))
		must(t, err)
		return chain[0].SerialNumber.String()
	}
	tablet, control := serial(certs.Tablet), serial(certs.Control)
	must(t, d.renewCertificates(t.Context()))
	if serial(certs.Tablet) == tablet || serial(certs.Control) != control {
		t.Error("want a new certificate for the tablets, and only for them")
	}
}

func TestRunsOtherBinary(t *testing.T) {
	if runsOtherBinary(os.Getpid()) || !runsOtherBinary(os.Getppid()) {
		t.Error("this test must differ from its parent, and not from itself")
	}
}
