package hosts

import (
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

func tabletOf(shard string, state specv1.InstanceState) *specv1.Instance {
	return &specv1.Instance{Role: specv1.Role_ROLE_TABLET.Enum(), Keyspace: new("shop"), Shard: &shard, State: &state}
}

func TestOnlyAssignmentsGiveShards(t *testing.T) {
	const running, stopped = specv1.InstanceState_INSTANCE_STATE_RUNNING, specv1.InstanceState_INSTANCE_STATE_STOPPED
	type instances = []*specv1.Instance
	for name, c := range map[string]struct {
		reported, assigned instances
		want               []string
	}{
		"a new tablet": {
			instances{tabletOf("-80", running)}, instances{tabletOf("80-", running)}, []string{"shop/-80", "shop/80-"},
		},
		"a claimed tablet":  {reported: instances{tabletOf("80-", running)}},
		"a stopped tablet":  {reported: instances{tabletOf("-80", stopped)}, want: []string{"shop/-80"}},
		"a changing tablet": {reported: instances{{Name: new("zone1-101")}}, want: []string{"shop/-80"}},
		"no tablet":         {},
	} {
		h, report := &hostv1.Host{Shards: []string{"shop/-80"}}, new(specv1.Report)
		for _, instance := range c.reported {
			report.Instances = append(report.Instances, &specv1.InstanceReport{Instance: instance})
		}
		if got := neededShards(h, report, c.assigned); !slices.Equal(got, c.want) {
			t.Errorf("%s: the host gets %v, want %v", name, got, c.want)
		}
		omitForeignTablets(h, report)
		isForeign := func(e *specv1.InstanceReport) bool { return e.GetInstance().GetShard() == "80-" }
		if slices.ContainsFunc(report.GetInstances(), isForeign) {
			t.Errorf("%s: the reconciler would adopt a tablet of a shard that the host was not given", name)
		}
	}
}

func TestCertificateFollowsShards(t *testing.T) {
	r, _ := newRegistry(t)
	var current map[string][]byte
	for _, shards := range [][]string{nil, {"shop/-80"}, {"shop/-80", "shop/80-"}, nil} {
		r.Hosts[0].Shards = shards
		var err error
		current, _, err = renew(r, r.Hosts[0], current, time.Now())
		must(t, err)
		chain, err := certs.Parse(current[string(certs.Tablet)])
		must(t, err)
		if got := certs.ShardsOf(chain[0]); !got.Equal(certs.OnlyShards(shards...)) {
			t.Errorf("the certificate for %v has %v", shards, got)
		}
	}
}
