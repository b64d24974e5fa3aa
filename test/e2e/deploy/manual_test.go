package deploy

import (
	"bytes"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

var shellBlock = regexp.MustCompile("(?ms)^```sh\n(.*?)\n(.*?)^```")

// buildPackages returns a directory with the packages of bin.
func buildPackages(t *testing.T, bin string) string {
	dist := t.TempDir()
	build := exec.CommandContext(t.Context(), repo+"/scripts/dist.sh", dist, runtime.GOARCH)
	build.Env = append(os.Environ(), "DIST_BINARY="+bin)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the packages: %v\n%s", err, out)
	}
	return dist
}

// TestManualGuide runs every shell block of the page on hand-configured roles where its first
// line says.
func TestManualGuide(t *testing.T) {
	testenv.Require(t, testenv.Full)
	lan.SkipIfUnsupported(t)
	guide, err := os.ReadFile(repo + "/docs/reference/roles.md")
	must(t, err)
	bin := cluster.Binary(t)
	dist := buildPackages(t, bin)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := newFixture(t, flavor, bin)
			fx.run(fx.workstation, "(cd "+dist+"; sha256sum -c SHA256SUMS; ls *.rpm *.tar.gz; cp *.deb ~)")
			var out string
			for _, block := range shellBlock.FindAllStringSubmatch(string(guide), -1) {
				out = fx.runBlock(block[1], block[2])
			}
			if !strings.Contains(out, "before,after") {
				t.Errorf("rows are missing after the failover:\n%s", out)
			}
			fx.awaitGateways(2)
			if status := fx.run(fx.workstation, "pelorus status"); !downGateway.MatchString(status) {
				t.Errorf("the gateway of the lost host is not reported as down:\n%s", status)
			}
			t.Log(out, fx.run(fx.workstation, "pelorus status"))
		})
	}
}

func (fx *fixture) runBlock(where, script string) string {
	switch {
	case where == "# On the workstation":
		if strings.Contains(script, "shard init") {
			fx.awaitServers()
		}
		return fx.run(fx.workstation, script)
	case where == "# On each host":
		for _, h := range fx.hosts {
			fx.run(h, script)
		}
	case where == "# On db1" && strings.HasPrefix(script, "systemctl poweroff"):
		fx.awaitGateways(3)
		fx.checkInstallation()
		fx.checkWrongSetups()
		fx.awaitHealthy()
		fx.awaitDoctor("no findings", func(codes []string) bool { return len(codes) == 0 })
		fx.hosts[0].PowerOff()
	default:
		fx.t.Fatalf("cannot run a block that starts with %q", where)
	}
	return ""
}

var downGateway = regexp.MustCompile(`:15306 .* down: `)

// awaitGateways waits until n gateways are listed as running.
func (fx *fixture) awaitGateways(n int) {
	fx.t.Helper()
	for _, command := range []string{"pelorus status", "pelorus version --cluster"} {
		fx.await("the gateways", command, func(out []byte) bool {
			return bytes.Count(downGateway.ReplaceAll(out, nil), []byte(":15306")) == n
		})
	}
}

func (fx *fixture) verifyUnits(h *lan.Host) {
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		fx.t.Log("the units are not verified: ", err)
	} else if out := fx.run(h, "systemd-analyze verify /usr/lib/systemd/system/pelorus-*"); strings.Contains(out,
		"pelorus") {
		fx.t.Errorf("systemd-analyze verify:\n%s", out)
	}
}

// checkInstallation checks the units and users, and upgrades the package on the primary's host.
func (fx *fixture) checkInstallation() {
	h := fx.hosts[0]
	fx.verifyUnits(h)
	fx.awaitHealthy()
	fx.run(h, `set -x
		server=$(cat /var/lib/pelorus/tablet/server/mysqld.pid)
		for pid in $server $(cat /run/pelorus-*.pid); do grep -P '^Uid:\t[1-9]' /proc/$pid/status; done
		for secret in /etc/pelorus/{credentials.yaml,certs/{topo,control,tablet}-key.pem} /var/lib/pelorus; do
			setpriv --reuid pelorus-gateway --regid pelorus-gateway --init-groups test -e $secret -a ! -r $secret
		done
		dpkg-deb --field pelorus_*.deb Recommends | grep ^mariadb-backup
		dpkg -i pelorus_*.deb
		(umask 077; echo AWS_ACCESS_KEY_ID=key >/etc/pelorus/backup.env)
		systemctl restart pelorus-tablet pelorus-control
		export server`)
	fx.awaitHealthy()
	fx.run(h, `test $server = $(cat /var/lib/pelorus/tablet/server/mysqld.pid)`)
	fx.run(h, `for role in tablet control; do
		until grep -qa AWS_ACCESS_KEY_ID=key /proc/$(cat /run/pelorus-$role.pid)/environ; do sleep 0.1; done
	done`)
	fx.wantNoRecovery(1)
}

// checkWrongSetups breaks the configuration of a replica's host and restores it.
func (fx *fixture) checkWrongSetups() {
	h := fx.hosts[2]
	if out, _ := fx.try(h, `timeout 60 pelorus run tablet --config /etc/pelorus/tablet.yaml \
		--alias zone1-101 --dir /var/twin --port 15101 --server-port 16002`); !strings.Contains(out, "has this alias") {
		fx.t.Errorf("an agent with the primary's alias did not fail:\n%s", out)
	}
	fx.run(h, `cp /etc/pelorus/{tablet,gateway-credentials}.yaml .
		sed -i 's/password: .*/password: wrong/' /etc/pelorus/gateway-credentials.yaml
		echo 'server-port: 16001' >>/etc/pelorus/tablet.yaml
		systemctl restart pelorus-gateway pelorus-tablet`)
	for _, code := range []string{"gateway_login_failed", "server_address_refused", "server_restart_pending"} {
		fx.awaitFinding(code)
	}
	fx.run(fx.workstation, `set -x
		pelorus status | grep 'zone1-103.*degraded.*until you restart it'
		exec 3<>/dev/tcp/10.0.0.3/15001
		printf 'GET /healthz HTTP/1.0\r\nHost: 10.0.0.3\r\n\r\n' >&3
		grep ' 503 ' <&3`)
	fx.run(h, "cp {tablet,gateway-credentials}.yaml /etc/pelorus; systemctl restart pelorus-tablet")
}
