package deploy

import (
	"bytes"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestSupportBundle collects the logs of another host, including those of its daemon and of a
// process that has crashed.
func TestSupportBundle(t *testing.T) {
	testenv.Require(t, testenv.Full)
	lan.SkipIfUnsupported(t)
	bin := cluster.Binary(t)
	j := newJoined(t, servers.MariaDB, bin, buildPackages(t, bin))
	for _, h := range []*lan.Host{j.db1, j.db2} {
		j.run(h, "dpkg -i pelorus_*.deb; test -s /usr/share/pelorus/grafana/overview.json")
	}
	j.run(j.db2, "pelorus host init --roles control")
	j.join(j.db1, "--roles tablet,gateway")
	j.run(j.db2, `echo 'keyspaces: [{name: commerce, shards: 1, replicas: 0}]' >cluster.yaml
		pelorus apply --file cluster.yaml --wait`)
	j.run(j.db1, `kill -KILL $(ss -Hltnp 'sport = 15306' | grep -oP 'pid=\K\d+')`)

	const collect = `rm -rf bundle.tar.gz pelorus-support
		pelorus cluster support-bundle --file bundle.tar.gz
		tar -xzf bundle.tar.gz
		cd pelorus-support
		grep -q 'a process has exited' controls/*/hosts/db1/process.log &&
		grep -q role=gateway controls/*/hosts/db1/exited-gateway*.log &&
		grep -q role=gateway gateways/*/process.log &&
		grep -q 'ready for connections' tablets/*/server.log &&
		cat manifest.json`
	j.await("a complete bundle", collect, func(out []byte) bool { return bytes.Contains(out, []byte(`"missing": []`)) })
	if out, err := j.try(j.db2, "grep -rE 'plrjoin_|AGE-SECRET-KEY|PRIVATE KEY' pelorus-support"); err == nil {
		t.Errorf("the bundle has a secret:\n%s", out)
	}
}
