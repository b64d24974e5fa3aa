package move

import (
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// CheckCopyFrom returns an error unless names is a valid value of ReshardSpec.copy_from.
func CheckCopyFrom(names []string) error {
	for i, name := range names {
		_, isReplica := replicaType(name)
		switch {
		case name == "primary" && i < len(names)-1:
			return fmt.Errorf("tablet type primary precedes %.20q, which would never be read; name it last", names[i+1])
		case name != "primary" && !isReplica:
			return fmt.Errorf("cannot copy from tablet type %.20q; use rdonly, replica or primary", name)
		case slices.Contains(names[:i], name):
			return fmt.Errorf("tablet type %s is listed twice", name)
		}
	}
	return nil
}

// ReplicaTypes returns the types of the tablets that a movement copies from in preference to the
// primary, best first. It is empty if the movement copies from the primary.
func ReplicaTypes(m *reshardv1.Movement) (types []topov1.TabletType) {
	for _, name := range m.GetCopyFrom() {
		if t, ok := replicaType(name); ok {
			types = append(types, t)
		}
	}
	return types
}

func replicaType(name string) (_ topov1.TabletType, ok bool) {
	switch name {
	case "replica":
		return topov1.TabletType_TABLET_TYPE_REPLICA, true
	case "rdonly":
		return topov1.TabletType_TABLET_TYPE_RDONLY, true
	}
	return 0, false
}
