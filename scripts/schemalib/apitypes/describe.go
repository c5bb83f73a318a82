package main

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

type description struct {
	// Kinds has the release that removes each kind, or "".
	Kinds map[string]string `json:"kinds"`
	// Structs are named as in OpenAPI.
	Structs map[string][]field `json:"structs"`
}

type field struct {
	Name      string `json:"name"`
	Number    int    `json:"number"`
	Pointer   bool   `json:"pointer"`
	OmitEmpty bool   `json:"omitempty"`
	// Inline names the struct whose fields JSON writes in the place of this one.
	Inline string `json:"inline"`
	// Enum has the allowed values of the field, or of its items.
	Enum []string `json:"enum"`
}

func describe() description {
	found := description{map[string]string{}, map[string][]field{}}
	for gvk, goType := range scheme.AllKnownTypes() {
		found.addStructs(goType)
		object, hasMetadata := reflect.New(goType).Interface().(metav1.Object)
		if !hasMetadata {
			continue
		}
		removed := ""
		if prerelease, ok := object.(interface{ APILifecycleRemoved() (int, int) }); ok {
			major, minor := prerelease.APILifecycleRemoved()
			removed = fmt.Sprintf("%d.%d", major, minor)
		}
		found.Kinds[gvk.GroupVersion().String()+"/"+gvk.Kind] = removed
	}
	return found
}

func (found description) addStructs(goType reflect.Type) {
	switch goType.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		found.addStructs(goType.Elem())
	case reflect.Struct:
		name := openAPIName(goType)
		if found.Structs[name] != nil {
			return
		}
		found.Structs[name] = []field{} // a struct may contain itself
		for i := range goType.NumField() {
			member := goType.Field(i)
			if _, tagged := member.Tag.Lookup("json"); tagged {
				found.addStructs(member.Type)
				found.Structs[name] = append(found.Structs[name], describeField(member))
			}
		}
	}
}

func describeField(member reflect.StructField) field {
	name, options, _ := strings.Cut(member.Tag.Get("json"), ",")
	described := field{
		Name:      name,
		Pointer:   member.Type.Kind() == reflect.Pointer,
		OmitEmpty: strings.Contains(options, "omitempty"),
		Enum:      enumValues(member.Type),
	}
	if tag := strings.Split(member.Tag.Get("protobuf"), ","); len(tag) > 1 {
		described.Number = must(strconv.Atoi(tag[1]))
	}
	if name == "" {
		described.Inline = openAPIName(member.Type)
	}
	return described
}

func openAPIName(goType reflect.Type) string {
	path := strings.TrimPrefix(goType.PkgPath(), "k8s.io/")
	return "io.k8s." + strings.ReplaceAll(path, "/", ".") + "." + goType.Name()
}
