package deploy

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// operate does the routine work on a healthy cluster, and leaves a primary on db1.
func (j *joined) operate() {
	j.awaitMembers("db1", "db2", "db3")
	j.awaitDoctor("no findings", func(codes []string) bool { return len(codes) == 0 })
	j.checkAccounts()
	j.underLoad("a drain", func() {
		j.movePrimaryTo(j.db1)
		j.wantFailure(j.db2, "pelorus host remove db1", "pelorus host drain db1")
		j.run(j.db2, "pelorus host drain db1")
		j.wantNoPrimaryOn(j.db1)
		j.run(j.db2, "pelorus host undrain db1")
	})
	j.underLoad("a reboot", j.reboot)
	j.underLoad("renewals", j.outliveCertificates)
	j.underLoad("an upgrade", j.upgrade)
	var recoveries controlv1.ListRecoveriesResponse
	must(j.t, protojson.Unmarshal([]byte(j.run(j.db2, "pelorus orchestrator recovery list --json")), &recoveries))
	// The list also has the requested reparents, which have no cause.
	isRepair := func(r *controlv1.Recovery) bool { return r.GetCause() != "" }
	if slices.ContainsFunc(recoveries.GetRecoveries(), isRepair) {
		j.t.Errorf("routine work has caused recoveries:\n%s", j.run(j.db2, "pelorus orchestrator recovery list"))
	}
	j.movePrimaryTo(j.db1)
}

// processes lists the user, PID, program and first argument of a host's roles and servers.
func (j *joined) processes(h *lan.Host) string {
	return j.run(h, `ps -o user:16=,pid=,args= -u pelorus,pelorus-gateway | awk '!/<defunct>/ {print $1, $2, $3, $5}'`)
}

func (j *joined) checkAccounts() {
	j.verifyUnits(j.db1)
	list := j.processes(j.db1)
	if strings.Count(list, "pelorus-gateway ") != 1 || strings.Count(list, "/releases/") != 5 {
		j.t.Errorf("want one gateway with its own user, and four more roles that are not root:\n%s", list)
	}
	j.run(j.db1, `set -x; cd `+hostDir+`
		as() { setpriv --reuid $1 --regid $1 --init-groups "${@:2}"; }
		for path in secrets/{host,admin,topo,control,tablet} private home topo tablets/*; do
			as pelorus-gateway test -e $path -a ! -x $path
		done
		for path in . secrets/* releases/*/pelorus; do as pelorus test -e $path -a ! -w $path; done
		test "$(grep -c password secrets/gateway/credentials.yaml)" = 1
		test -z "$(grep -rlE 'PRIVATE KEY|AGE-SECRET-KEY' topo logs)"
		grep -ohE 'password: .*|AGE-SECRET-KEY.*' secrets/control/{credentials.yaml,backup.key} > ~/cluster-secrets
		test -s ~/cluster-secrets -a -z "$(grep -rlFf ~/cluster-secrets secrets/tablet)"`)
	chain, err := certs.Parse(j.read(j.db1, certs.Dir(hostDir+"/secrets/tablet").Cert(certs.Tablet)))
	must(j.t, err)
	if certs.ShardsOf(chain[0]).Has("other", "-") {
		j.t.Errorf("the certificate of the tablets is valid for any shard: %v", chain[0].URIs)
	}
}

// tabletsOn returns a host's tablet of each shard, and the shards.
func (j *joined) tabletsOn(h *lan.Host) (aliases []string, shards []*controlv1.ShardStatus) {
	var status controlv1.GetStatusResponse
	must(j.t, protojson.Unmarshal([]byte(j.run(j.db2, "pelorus status --json")), &status))
	for _, shard := range status.GetKeyspaces()[0].GetShards() {
		for _, t := range shard.GetTablets() {
			if t.GetTablet().GetHost() == h.Addr().String() {
				aliases = append(aliases, t.GetTablet().GetAlias())
				shards = append(shards, shard)
			}
		}
	}
	if len(aliases) != j.shards {
		j.t.Fatalf("%s has the tablets %v, want one of each shard", h.Name(), aliases)
	}
	return aliases, shards
}

func (j *joined) movePrimaryTo(h *lan.Host) {
	j.awaitHealthy()
	if aliases, shards := j.tabletsOn(h); shards[0].GetShard().GetPrimary() != aliases[0] {
		j.run(j.db2, "pelorus reparent planned commerce/"+shards[0].GetName()+" --new-primary "+aliases[0])
		j.awaitHealthy()
	}
}

func (j *joined) wantNoPrimaryOn(h *lan.Host) {
	j.t.Helper()
	aliases, shards := j.tabletsOn(h)
	for i, alias := range aliases {
		if shards[i].GetShard().GetPrimary() == alias {
			j.t.Fatalf("%s on %s is still a primary", alias, h.Name())
		}
	}
}

func (j *joined) shutDown(h *lan.Host) {
	j.run(h, "touch /run/stopping; systemctl stop pelorus-host; rm /run/stopping")
	if left := j.processes(h); left != "" {
		j.t.Fatalf("the shutdown of %s has left:\n%s", h.Name(), left)
	}
}

func (j *joined) reboot() {
	j.movePrimaryTo(j.db1)
	j.shutDown(j.db1)
	j.wantNoPrimaryOn(j.db1)
	j.run(j.db1, "systemctl start pelorus-host")
	j.awaitHealthy()
}

// awaitLifetime waits until a host has a short or a long certificate, and returns its expiry.
func (j *joined) awaitLifetime(h *lan.Host, short bool) (expiry time.Time) {
	j.await("a renewal", ":", func([]byte) bool {
		chain, err := certs.Parse(j.read(h, hostDir+"/secrets/control/control.pem"))
		must(j.t, err)
		expiry = chain[0].NotAfter
		return time.Until(expiry) < time.Hour == short
	})
	return expiry
}

// outliveCertificates continues until certificates that all processes were using have expired.
func (j *joined) outliveCertificates() {
	j.run(j.db2, "pelorus host rotate certificates --valid-for 80s")
	must(j.t, retry.Sleep(j.t.Context(), time.Until(j.awaitLifetime(j.db3, true))+10*time.Second))
	j.movePrimaryTo(j.db3) // new connections among all roles and servers
	j.run(j.db2, "pelorus host rotate certificates")
	j.awaitLifetime(j.db3, false)
	j.awaitNone("certificate_expiring", "certificate_expired", "certificate_not_reloaded", "authentication_failed")
}

// upgrade installs a patch release, which is this binary with another version of the same length.
func (j *joined) upgrade() {
	next := version.Version[:len(version.Version)-1] + "9"
	// The embedded time zones have rules such as M10.5.0, which must stay as they are.
	rule := []byte("M1" + version.Version)
	parts := bytes.Split(j.read(j.db1, "/usr/bin/pelorus"), rule)
	for i := range parts {
		parts[i] = bytes.ReplaceAll(parts[i], []byte(version.Version), []byte(next))
	}
	patched := bytes.Join(parts, rule)
	must(j.t, os.WriteFile(j.dir+"/next", patched, 0o755))
	j.run(j.db4, "install ../next /usr/bin/pelorus")
	before := j.processes(j.db3)
	for _, h := range j.hosts[:3] {
		j.run(h, "dpkg -i pelorus_*.deb; install ../next /usr/bin/pelorus; systemctl restart pelorus-host")
	}
	j.await("the new release", "pelorus host list", func(out []byte) bool {
		return bytes.Count(out, []byte(" "+next+",")) == 3
	})
	if after := j.processes(j.db3); after != before {
		j.t.Errorf("installing a package has changed the processes\n%s\nto\n%s", before, after)
	}
	j.run(j.db3, `pid=$(pgrep -u pelorus-gateway -f /releases/); kill -9 $pid
		until now=$(pgrep -u pelorus-gateway -f /releases/) && [ "$now" != "$pid" ]; do sleep 0.2; done`)
	if list := j.processes(j.db3); strings.Contains(list, next) {
		j.t.Errorf("a crash has upgraded a process:\n%s", list)
	}

	j.t.Log(j.run(j.db1, "echo 'release: "+next+"' >>cluster.yaml; pelorus apply --file cluster.yaml --wait"))
	for _, h := range j.hosts[:3] {
		if list := j.processes(h); strings.Count(list, next) != 5 || strings.Contains(list, version.Version) {
			j.t.Errorf("after the upgrade, %s runs:\n%s", h.Name(), list)
		}
	}
}

func (j *joined) replaceFirstHost() {
	j.run(j.db2, "pelorus host remove db1")
	j.wantFailure(j.db4, "pelorus host join 10.0.0.2 "+j.firstToken, "withdrawn")
	j.wantFailure(j.db4, "sleep 1; "+j.run(j.db2, "pelorus host token --valid-for 1s 2>/dev/null"), "expired")
	j.join(j.db4, "--roles control,tablet,gateway")
	j.awaitMembers("db2", "db3", "db4")
	j.awaitHealthy()
	j.run(j.db2, `pelorus cluster spec show --wait
		pelorus --control 10.0.0.4:15000 --control-ca $PELORUS_GATEWAY_CA --token $(cat token) user list`)
}

// removeRunningHost checks that nothing which db3 has had remains useful.
func (j *joined) removeRunningHost() {
	j.run(j.db2, "pelorus host drain db3")
	stolen, err := credentials.Parse(j.read(j.db3, hostDir+"/secrets/control/credentials.yaml"))
	must(j.t, err)
	_, shards := j.tabletsOn(j.db2)
	tablets := shards[0].GetTablets()
	victim := tablets[slices.IndexFunc(tablets, func(t *controlv1.TabletStatus) bool {
		return t.GetTablet().GetHost() == j.db2.Addr().String()
	})].GetTablet()
	server := j.open(j.db3, topo.ServerAddr(victim), stolen.DBA.User, stolen.DBA.On(victim).Secret())
	session, err := server.Conn(j.t.Context())
	must(j.t, err)
	defer session.Close()
	dir := certs.Dir(hostDir + "/secrets/control")
	key, err := tls.X509KeyPair(j.read(j.db3, dir.Cert(certs.Control)), j.read(j.db3, dir.Key(certs.Control)))
	must(j.t, err)
	// It keeps its connections, so the second round would succeed if those stayed open.
	intruder := http.Client{Timeout: hangGuard, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{Certificates: []tls.Certificate{key}, InsecureSkipVerify: true},
		DialContext:     func(ctx context.Context, _, addr string) (net.Conn, error) { return j.db3.Dial(ctx, addr) },
	}}
	wantStatus := func(want int) {
		for _, port := range []int{15000, 15001, 15100, 15379} {
			res, err := intruder.Head(fmt.Sprintf("https://%s:%d/security", j.db2.Addr(), port))
			must(j.t, err)
			res.Body.Close()
			if res.StatusCode != want {
				j.t.Errorf("port %d answers the key of db3 with %s, want %d", port, res.Status, want)
			}
		}
	}
	wantStatus(http.StatusOK)

	j.wantFailure(j.db2, "pelorus host remove db3", "still runs tablet")
	j.run(j.db2, "pelorus host remove db3 --force")
	wantStatus(http.StatusUnauthorized)
	if session.PingContext(j.t.Context()) == nil {
		j.t.Error("a database session of the removed host is still open")
	}
	denial, _ := errors.AsType[*mysql.MySQLError](server.Ping())
	if denial == nil || denial.Number != errno.AccessDenied {
		j.t.Errorf("a login with the removed host's password: %v, want it denied", denial)
	}
	j.await("the removed host to stop", ":", func([]byte) bool { return j.processes(j.db3) == "" })
}

func (j *joined) rejoin() {
	j.run(j.db3, "pelorus host reset --delete-data")
	j.join(j.db3, "--roles control,tablet,gateway")
	j.awaitMembers("db2", "db3", "db4")
	j.awaitHealthy()
}

// TestControlPlane takes a cluster with one tablet through the rare operations: an evacuation, a
// new CA, a stop that outlasts all certificates, and the loss of etcd's quorum.
func TestControlPlane(t *testing.T) {
	testenv.Require(t, testenv.Full)
	lan.SkipIfUnsupported(t)
	bin := cluster.Binary(t)
	j := newJoined(t, servers.MariaDB, bin, buildPackages(t, bin))
	for _, h := range j.hosts {
		j.run(h, "dpkg -i pelorus_*.deb")
	}
	j.run(j.db2, "pelorus host init --roles control,gateway")
	j.join(j.db1, "--roles control,tablet")
	j.join(j.db3, "--roles control")
	j.awaitMembers("db1", "db2", "db3")
	const query = "pelorus sql --gateway 10.0.0.2:15306 --user admin --password-file password --database commerce -e "
	j.run(j.db2, `echo 'keyspaces: [{name: commerce, shards: 1, replicas: 0}]' >cluster.yaml
		pelorus apply --file cluster.yaml --wait
		echo secret >password
		pelorus user set admin --admin --password-file password
		until `+query+`"CREATE TABLE note (id INT PRIMARY KEY, body TEXT)"; do sleep 1; done`)

	j.underLoad("an evacuation", func() {
		j.join(j.db4, "--roles tablet")
		j.run(j.db2, "pelorus host drain db1 --evacuate")
		if list := j.processes(j.db1); strings.Count(list, "\n") != 1 {
			t.Errorf("want only an etcd member on db1:\n%s", list)
		}
		j.wantFailure(j.db4, "pelorus status", "not in the control plane")
	})
	j.underLoad("a new CA", func() {
		old := j.read(j.db4, hostDir+"/ca.pem")
		j.run(j.db2, "for step in add switch retire; do pelorus host rotate ca $step; sleep 30; done")
		j.awaitMembers("db1", "db2", "db3")
		if bytes.Contains(j.read(j.db4, hostDir+"/ca.pem"), old) {
			t.Error("db4 still trusts the old CA")
		}
	})

	j.run(j.db2, "pelorus host rotate certificates --valid-for 1m")
	j.awaitMembers("db1", "db2", "db3")
	for _, h := range []*lan.Host{j.db4, j.db1, j.db3, j.db2} {
		j.shutDown(h)
	}
	must(t, retry.Sleep(t.Context(), time.Minute))
	for _, h := range j.hosts {
		j.run(h, "systemctl start pelorus-host")
	}
	j.run(j.db2, `until pelorus host rotate certificates; do sleep 1; done
		until `+query+`"DELETE FROM note WHERE id = 0"; do sleep 1; done`)
	j.awaitMembers("db1", "db2", "db3")
	t.Log("the cluster has started with expired certificates")

	j.wantFailure(j.db2, "pelorus host recover --lost db1,db3", "has a quorum")
	j.db1.PowerOff()
	j.db3.PowerOff()
	t.Log(j.run(j.db2, `pelorus host recover --lost db1,db3
		until pelorus status 2>&1 | grep topology_lost; do sleep 1; done
		until pelorus cluster topo resume --force; do sleep 1; done
		pelorus apply --file cluster.yaml --wait`))
	j.awaitMembers("db2")
	j.underLoad("the rotation after the recovery", func() { j.awaitNone("passwords_rotating") })
}
