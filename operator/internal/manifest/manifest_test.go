package manifest

import (
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
)

func example(t *testing.T) Cluster {
	c := Cluster{PelorusCluster: new(v1alpha1.PelorusCluster)}
	err := yaml.UnmarshalStrict([]byte(`{
  image: "pelorus:1", flavor: mysql, serverVersion: "8.4", serverOptions: [long_query_time = 1], gateways: 4,
  cells: [{name: a, zone: east}, {name: b, zone: west}, {name: c}], spreadPrimaries: true, parallelRestarts: 2,
  primaryCells: [a, b],
  cutover: window, cutoverWindow: "01:00-02:00", retireAfter: 2d, revertWithin: 2h, replaceAfter: 1h,
  backups: {volumeClaim: nfs, schedule: "0 3 * * *", keep: 2, keepFor: 3d, verify: true},
  keyspaces: [{name: k, shards: 2, layout: even, replicas: 1, rdonly: 1, durability: none, trashPeriod: 2h,
    restore: {keyspace: old}}]}`), &c.Spec)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestResourceHasEveryKeyOfTheClusterFile(t *testing.T) {
	file := example(t).ClusterFile()
	if err := file.Validate(); err != nil {
		t.Fatal(err)
	}
	omitted := []string{"Release", "Gateways", "Controls", "Schema", "VSchema"}
	for _, part := range []any{*file, file.Backups, file.Keyspaces[0]} {
		for field, value := range reflect.ValueOf(part).Fields() {
			if field.IsExported() && value.IsZero() != slices.Contains(omitted, field.Name) {
				t.Errorf("%T.%s is %q", part, field.Name, value)
			}
		}
	}
}

func TestKeyringIsRejected(t *testing.T) {
	c := example(t)
	for option, isValid := range map[string]bool{
		"long_query_time = 1": true, "[client]": false, "keyring_dir = /tmp": false, "loose-keyring-dir=/tmp": false,
	} {
		c.Spec.ServerOptions = []string{option}
		if err := c.Validate(); (err == nil) != isValid {
			t.Errorf("%s: %v", option, err)
		}
	}
}

func TestGatewaysGoToTheZonesInTurn(t *testing.T) {
	var got []string
	for _, set := range example(t).StatefulSets()[2:] {
		got = append(got, fmt.Sprint(set.Spec.Template.Spec.NodeSelector[corev1.LabelTopologyZone], *set.Spec.Replicas))
	}
	if want := []string{"east2", "west1", "1"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A change of this text would restart every tablet when the operator is upgraded.
func TestRevisionIsStable(t *testing.T) {
	const want = `{"image":"pelorus:1","needsOwnNode":true,"backupClaim":"nfs","flavor":"mysql","series":"8.4"}`
	if got := example(t).RevisionConfig().Data[revisionKey]; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestChartHasThisVersion(t *testing.T) {
	chart, err := os.ReadFile("../../chart/Chart.yaml")
	if err != nil || strings.Count(string(chart), "ersion: "+version.Version+"\n") != 2 {
		t.Errorf("set version and appVersion in Chart.yaml to %s (%v)", version.Version, err)
	}
}
