apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: backuptasks.backup.wherry.io}
spec:
  group: backup.wherry.io
  scope: Namespaced
  names: {kind: BackupTask, plural: backuptasks, singular: backuptask}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Action, type: string, jsonPath: .spec.action}
        - {name: Claim, type: string, jsonPath: .spec.claim}
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Message, type: string, jsonPath: .status.message}
      schema:
        openAPIV3Schema:
          description: Asks the add-on backup to do one thing once. Deleting the task cancels it.
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [action]
              x-kubernetes-validations:
                - {rule: self == oldSelf, message: the spec cannot be changed; create another task}
                - {rule: "!(self.action in ['Restore', 'Verify']) || has(self.claim)", message: Restore and Verify need a claim}
                - rule: >-
                    self.action == 'Restore' || !(has(self.snapshot) || has(self.node) || has(self.ifMissing)
                    || has(self.only) || has(self.acceptDamage) || has(self.empty))
                  message: only Restore takes snapshot, node, ifMissing, only, acceptDamage and empty
              properties:
                action: {type: string, enum: [Backup, Restore, List, Verify]}
                claim:
                  description: A claim of this namespace. Backup without one, in kube-system, saves all claims and the masters.
                  type: string
                  maxLength: 253
                  pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'
                snapshot:
                  description: An id that List gives. The default is the claim's newest complete backup.
                  type: string
                  pattern: '^[0-9a-f]{8,64}$'
                node:
                  description: Where the files go. The default is the claim's node, or another if that is not Ready.
                  type: string
                  maxLength: 253
                ifMissing:
                  description: Change nothing if the volume has files on that node.
                  type: boolean
                only:
                  description: Leave the other claims of the set as they are. By default, all go back to the same moment.
                  type: boolean
                acceptDamage:
                  description: Use the backup even if some of its files cannot be restored.
                  type: boolean
                empty:
                  description: Give a claim that has only dumps a new, empty directory.
                  type: boolean
            status:
              type: object
              properties:
                phase: {type: string, enum: [Running, Succeeded, Failed]}
                message: {type: string}
                warnings: {type: array, items: {type: string}}
                finished: {type: string}
                snapshots: {type: array, items: {type: object, x-kubernetes-preserve-unknown-fields: true}}
