package main

import (
	"time"

	extensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/intstr"
	"sigs.k8s.io/randfill"
)

var protobufCodec = protobuf.NewSerializer(scheme, scheme)

func writeRandomObjects(seed, count int) {
	kinds := readAll[schema.GroupVersionKind]()
	filler := randfill.NewWithSeed(int64(seed)).NilChance(.4).NumElements(0, 2).MaxDepth(20)
	filler.Funcs(specialFillers...)
	for i := range count {
		object := must(scheme.New(kinds[i%len(kinds)]))
		filler.Fill(object)
		object.GetObjectKind().SetGroupVersionKind(kinds[i%len(kinds)])
		body := must(runtime.Encode(protobufCodec, object))
		write(map[string]any{"json": must(runtime.Decode(protobufCodec, body)), "protobuf": body})
	}
}

// decodeBodies passes each object through protobuf, as storage does, so that nil equals empty.
func decodeBodies() {
	decoder := serializer.NewCodecFactory(scheme).UniversalDeserializer()
	for _, body := range readAll[[]byte]() {
		if object, err := runtime.Decode(decoder, body); err != nil {
			write(err.Error())
		} else {
			write(must(runtime.Decode(protobufCodec, must(runtime.Encode(protobufCodec, object)))))
		}
	}
}

// specialFillers make valid values of the types that have their own JSON form, and many zeros.
var specialFillers = []any{
	func(n *int32, c randfill.Continue) { *n = c.Int31() * int32(c.Intn(3)-1) },
	func(n *int64, c randfill.Continue) { *n = c.Int63() * int64(c.Intn(3)-1) },
	func(t *metav1.Time, c randfill.Continue) { t.Time = randomTime(c).Truncate(time.Second) },
	func(t *metav1.MicroTime, c randfill.Continue) { t.Time = randomTime(c) },
	func(q *resource.Quantity, c randfill.Continue) {
		*q = *resource.NewMilliQuantity(c.Int63n(3000), resource.DecimalSI)
	},
	func(v *intstr.IntOrString, c randfill.Continue) {
		*v = []intstr.IntOrString{intstr.FromInt32(c.Int31n(3) - 1), intstr.FromString(c.String(4))}[c.Intn(2)]
	},
	func(r *runtime.RawExtension, c randfill.Continue) {
		r.Raw = [][]byte{nil, []byte(`{}`), []byte(`{"a":[1,null]}`)}[c.Intn(3)]
	},
	// A pointer to an empty one has no JSON form of its own: Go too reads null as nil.
	func(r **runtime.RawExtension, c randfill.Continue) {
		*r = []*runtime.RawExtension{nil, {Raw: []byte(`{"a":[1,null]}`)}}[c.Intn(2)]
	},
	func(f *metav1.FieldsV1, c randfill.Continue) { check(f.UnmarshalJSON([]byte(`{"f:a":{}}`))) },
	func(j *extensions.JSON, c randfill.Continue) {
		j.Raw = []byte([]string{`0`, `false`, `""`, `{"a":[]}`}[c.Intn(4)])
	},
	// Validation refuses a list in `items`, and `dependencies`.
	func(s *extensions.JSONSchemaPropsOrArray, c randfill.Continue) {
		s.Schema = &extensions.JSONSchemaProps{Type: c.String(4)}
	},
	func(*extensions.JSONSchemaDependencies, randfill.Continue) {},
	func(s *extensions.JSONSchemaPropsOrBool, c randfill.Continue) {
		if s.Allows = c.Bool(); s.Allows && c.Bool() {
			s.Schema = &extensions.JSONSchemaProps{Type: c.String(4)}
		}
	},
	// Most schemas stay empty, or those that contain themselves would grow without end.
	func(s *extensions.JSONSchemaProps, c randfill.Continue) {
		if c.Intn(6) == 0 {
			c.FillNoCustom(s)
		}
	},
}

// randomTime returns 1970-01-01, or a time before or after it.
func randomTime(c randfill.Continue) time.Time {
	return time.UnixMicro(c.Int63n(1<<52) * int64(c.Intn(3)-1))
}
