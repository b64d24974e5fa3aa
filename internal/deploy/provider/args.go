package provider

import (
	"cmp"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// RoleName returns the subcommand of `pelorus run` for a role, such as "tablet".
func RoleName(role specv1.Role) string {
	return strings.ToLower(strings.TrimPrefix(role.String(), "ROLE_"))
}

// TypeName returns the agent's --type for a tablet. The default is "replica".
func TypeName(instance *specv1.Instance) string {
	initial := cmp.Or(instance.GetInitialType(), topov1.TabletType_TABLET_TYPE_REPLICA)
	return strings.ToLower(strings.TrimPrefix(initial.String(), "TABLET_TYPE_"))
}

// Args returns the role's command and the flags that an instance determines. The provider appends
// those that it chooses: addresses, directories, credentials and the server's binary.
func Args(instance *specv1.Instance) []string {
	args := []string{"run", RoleName(instance.GetRole())}
	add := func(flag, value string) {
		if value != "" {
			args = append(args, "--"+flag+"="+value)
		}
	}
	settings := instance.GetSettings()
	switch instance.GetRole() {
	case specv1.Role_ROLE_GATEWAY:
		add("cell", instance.GetCell())
	case specv1.Role_ROLE_CONTROL:
		add("name", instance.GetName())
		add("backup-url", settings.GetBackupUrl())
	case specv1.Role_ROLE_TABLET:
		add("alias", instance.GetName())
		add("keyspace", instance.GetKeyspace())
		add("shard", instance.GetShard())
		add("type", TypeName(instance))
		add("backup-url", settings.GetBackupUrl())
		add("server-series", settings.GetServer().GetSeries())
		for _, line := range settings.GetServerOptions() {
			add("server-option", line)
		}
	}
	return args
}

// Complete returns a copy of want in which the choices that it leaves to the provider are those of
// have: the instance's current settings, or the provider's defaults for a new one.
func Complete(want, have *specv1.Settings) *specv1.Settings {
	out := new(specv1.Settings)
	proto.Merge(out, want)
	if out.GetRelease() == "" && have != nil {
		out.Release = have.Release
	}
	if out.GetRevision() == "" && have != nil {
		out.Revision = have.Revision
	}
	if out.GetServer().GetSeries() == "" && have.GetServer() != nil {
		out.Server = proto.CloneOf(have.GetServer())
	}
	return out
}
